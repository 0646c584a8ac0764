# Sourced before each installation, which has a network of its own with three hosts. `etcd`, `etcdctl` and `etcdutl` in PATH are the binary
# under test, and $REFERENCE is etcd itself.
# shellcheck source=/dev/null
. "$(dirname "${BASH_SOURCE[0]}")/../questions/begin.sh"

# certificate NAME [HOSTS]: makes NAME.crt and NAME.key for these hosts or for all, and ca.crt if there is none.
certificate() {
  local new=(openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256)
  local hosts=${2:-IP:10.0.1.10,IP:10.0.1.11,IP:10.0.1.12,IP:127.0.0.1,DNS:localhost,DNS:example.test}
  [ -f ca.crt ] || "${new[@]}" -subj /CN=etcd-ca -keyout ca.key -out ca.crt 2>/dev/null
  "${new[@]}" -subj "/CN=$1" -CA ca.crt -CAkey ca.key -keyout "$1.key" -out "$1.crt" -addext basicConstraints=CA:FALSE \
    -addext "subjectAltName=$hosts" 2>/dev/null
}

# all_started COUNT [FLAG OF ETCDCTL...]: whether the cluster has so many members, which have all told their names.
all_started() {
  [ "$(etcdctl "${@:2}" member list | grep --count ', started, infra')" = "$1" ]
}

# The log of a member says more than the line that has failed.
trap '[ $? = 0 ] || tail --lines 5 ./*.log >&2' EXIT
