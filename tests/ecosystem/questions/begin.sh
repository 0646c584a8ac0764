# Sourced before each question. The question has a network of its own with three hosts. `etcd`, `etcdctl` and `etcdutl` in PATH are the binary under test.
ip link set lo up
for host in 10 11 12; do ip address add 10.0.1.$host/32 dev lo; done

# await COMMAND...: repeats the command until it succeeds, for thirty seconds.
await() {
  local end=$((SECONDS + 30))
  while [ $SECONDS -lt $end ]; do
    "$@" >/dev/null 2>&1 && return
    sleep 0.1
  done
  "$@"
}

# expect TEXT COMMAND...: fails unless the output of the command contains the text. Its exit status does not matter.
expect() {
  local text=$1 output
  shift
  output=$("$@" 2>&1) || true
  case $output in
  *"$text"*) ;;
  *)
    printf 'expected "%s" from %s, but it printed:\n%s\n' "$text" "$*" "$output" >&2
    exit 1
    ;;
  esac
}

# prints TEXT COMMAND...: the same, and the command must succeed.
prints() {
  local text=$1 output
  shift
  output=$("$@")
  expect "$text" echo "$output"
}

# kubeadm: starts one member with the certificates and the addresses that kubeadm gives it. /etc is a copy from here on.
kubeadm() {
  local pki=/etc/kubernetes/pki/etcd new='openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'
  cp -a /etc etc 2>/dev/null || true # some files are secret
  mount --bind etc /etc
  rm -rf /etc/kubernetes && mkdir -p $pki
  $new -subj /CN=etcd-ca -keyout $pki/ca.key -out $pki/ca.crt 2>/dev/null
  for name in server peer; do
    $new -subj /CN=master -CA $pki/ca.crt -CAkey $pki/ca.key -keyout $pki/$name.key -out $pki/$name.crt \
      -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,IP:10.0.1.10,DNS:localhost 2>/dev/null
  done
  start_master master.etcd
}

# start_master DATA-DIR
start_master() {
  local pki=/etc/kubernetes/pki/etcd
  etcd --name master --data-dir "$1" --client-cert-auth \
    --cert-file $pki/server.crt --key-file $pki/server.key --trusted-ca-file $pki/ca.crt \
    --peer-cert-file $pki/peer.crt --peer-key-file $pki/peer.key --peer-trusted-ca-file $pki/ca.crt \
    --listen-client-urls https://127.0.0.1:2379,https://10.0.1.10:2379 --advertise-client-urls https://10.0.1.10:2379 \
    --listen-peer-urls https://127.0.0.1:2380 --initial-advertise-peer-urls https://127.0.0.1:2380 >>master.log 2>&1 &
  master=$!
  await etcdctl --cacert $pki/ca.crt --cert $pki/server.crt --key $pki/server.key endpoint health
}

# start HOST [FLAG...]: starts the member on 10.0.1.HOST. The member infra0 is on 10.0.1.10, and so on.
start() {
  local host=$1 name=infra$(($1 - 10))
  shift
  etcd --name "$name" --data-dir "$name.etcd" \
    --listen-peer-urls "http://10.0.1.$host:2380" --initial-advertise-peer-urls "http://10.0.1.$host:2380" \
    --listen-client-urls "http://10.0.1.$host:2379" --advertise-client-urls "http://10.0.1.$host:2379" \
    --initial-cluster-token etcd-cluster-1 \
    --initial-cluster infra0=http://10.0.1.10:2380,infra1=http://10.0.1.11:2380,infra2=http://10.0.1.12:2380 "$@" \
    >>"$name.log" 2>&1 &
  eval "$name=$!"
}

# stop NAME: sends SIGTERM to the member, and waits for its end.
stop() {
  local process=${!1}
  kill "$process"
  wait "$process" || true
}

all=10.0.1.10:2379,10.0.1.11:2379,10.0.1.12:2379
cluster() {
  start 10 && start 11 && start 12
  await etcdctl --endpoints $all endpoint health
}
