#!/usr/bin/env bash
# Calls the methods of etcd's client libraries on three members of etcd and then on three of detcd, and compares the
# results. It also runs the tests that some libraries ship. reports/clients.md has the results.
#
#   cargo xtask clients [clientv3|jetcd|node|python|python-old-grpc|rust|etcd-client-tests|etcd3-tests|aetcd-tests]...
#   cargo xtask clients nginx haproxy traefik
#
# The second form calls the methods of clientv3 through these proxies, which must be installed.
#
# Needs Go 1.26, Java 17 with Maven, Node.js 20, Python 3.11, and Rust with protoc (Debian's protobuf-compiler). Needs
# root, because each cluster has its own network namespace. DETCD_BIN names the server's binary. Without it,
# target/release/detcd is used, and built if it is missing.
set -euo pipefail
cd "$(dirname "$0")"
here=$PWD root=$(realpath ../../..) work=$(realpath -m ../../../target/clients)

fail() {
  echo "clients: $1" >&2
  exit 1
}

[ "$(id -u)" = 0 ] || fail 'this needs root, for networks of its own'
detcd=$(realpath -m "${DETCD_BIN:-$root/target/release/detcd}")
[ -x "$detcd" ] || (cd "$root" && cargo build --release --package detcd)
"$root/tests/reference-etcd/build.sh"
etcd=$root/tests/reference-etcd/bin/3.6
mkdir -p "$work"

# Each of these installs a suite, and sets `run` to the command that prints a line `METHOD: RESULT` for each call. It gets
# the endpoint as its last argument.
install_clientv3() {
  (cd clientv3 && GOFLAGS=-mod=readonly CGO_ENABLED=0 go build -trimpath -o "$work/clientv3" .)
  run=("$work/clientv3")
}

install_jetcd() {
  type -P mvn >/dev/null || fail 'jetcd needs mvn: install Java 17 and Maven'
  mvn --quiet --batch-mode --file jetcd/pom.xml -DbuildDirectory="$work/jetcd" package dependency:copy-dependencies
  run=(java -cp "$work/jetcd/classes:$work/jetcd/dependency/*" Main)
}

install_node() {
  type -P npm >/dev/null || fail 'the suite node needs npm: install Node.js 20'
  mkdir -p "$work/node" && cp node/* "$work/node"
  (cd "$work/node" && npm ci --silent --no-audit --no-fund)
  run=(node "$work/node/main.js")
}

# environment NAME REQUIREMENT...: a Python environment
environment() {
  local dir=$work/$1
  shift
  [ -x "$dir/bin/python" ] || python3 -m venv "$dir"
  "$dir/bin/python" -m pip install --quiet --disable-pip-version-check "$@"
}

install_python() {
  environment python --requirement python/requirements.txt
  run=("$work/python/bin/python" "$here/python/main.py")
}

install_rust() {
  type -P protoc >/dev/null || fail 'etcd-client needs protoc: install the package protobuf-compiler'
  (cd rust && cargo build --quiet --locked --target-dir "$work/rust")
  run=("$work/rust/debug/clients-rust")
}

# The oldest gRPC that this Python can install.
install_python-old-grpc() {
  environment python-old-grpc etcd3==0.12.0 grpcio==1.49.1 protobuf==3.20.3
  run=("$work/python-old-grpc/bin/python" "$here/python/main.py")
}

# clientv3 through a proxy.
through_proxy() {
  type -P "$1" >/dev/null || fail "$1 is not installed"
  install_clientv3
  run=("$here/proxy.sh" "$1" "${run[@]}")
}

install_nginx() { through_proxy nginx; }
install_haproxy() { through_proxy haproxy; }
install_traefik() { through_proxy traefik; }

# The tests that some libraries ship. `run` prints a line with the result of each.

# pytest_of NAME VERSION REQUIREMENT...: the tests in the source package of a Python library
pytest_of() {
  local name=$1 version=$2
  shift 2
  environment "$name-tests" "$name==$version" "$@"
  if [ ! -d "$work/$name-$version" ]; then
    "$work/$name-tests/bin/python" -m pip download --quiet --disable-pip-version-check --no-deps --no-binary :all: --dest "$work" "$name==$version"
    tar -xzf "$work/$name-$version.tar.gz" -C "$work"
  fi
  run=(bash -c 'cd "$1" && "$2" -m pytest -q -rA -o addopts= -p no:cacheprovider $3 2>&1 |
    sed -n "s/^PASSED \([^ ]*\).*/\1: ok/p; s/^\(FAILED\|ERROR\) \([^ ]*\).*/\2: FAILED/p" | sort -u' --
    "$work/$name-$version" "$work/$name-tests/bin/python")
}

install_etcd3-tests() {
  export PYTHON_ETCD_HTTP_URL=http://127.0.0.1:2379 TEST_ETCD_VERSION=v3.6.16
  pytest_of etcd3 0.12.0 grpcio==1.86.1 protobuf==3.20.3 tenacity==6.3.1 hypothesis==5.49.0 mock==5.2.0 pytest==7.4.4 pifpaf==3.3.0
  run+=(tests)
}

install_aetcd-tests() {
  pytest_of aetcd 1.0.0 grpcio==1.86.1 protobuf==7.37.1 pytest==7.4.4 pytest-asyncio==0.21.2 pytest-mock==3.14.0
  run+=(tests/integration)
}

install_etcd-client-tests() {
  install_rust
  local source
  source=$(cargo metadata --format-version 1 --locked --manifest-path rust/Cargo.toml |
    sed 's/.*"manifest_path":"\([^"]*\)\/etcd-client-0.21.1\/Cargo.toml".*/\1/')/etcd-client-0.21.1
  rm -rf "$work/etcd-client" && cp -r "$source" "$work/etcd-client"
  echo '[workspace]' >>"$work/etcd-client/Cargo.toml"
  cargo test --quiet --no-run --manifest-path "$work/etcd-client/Cargo.toml" --target-dir "$work/rust"
  run=(bash -c 'cargo test --offline --manifest-path "$1" --target-dir "$2" --test client --test namespace -- --test-threads=1 2>&1 |
    sed -n "s/^test \([a-z_]*\) \.\.\. /\1: /p" | sort' -- "$work/etcd-client/Cargo.toml" "$work/rust")
}

# Terms, indexes of the log and sizes differ between any two clusters. Old versions of gRPC print the time of an error.
mask() {
  sed -E 's/(raft_?term|raftTerm|RaftTerm|raft_index|dbSize)("?[:=] ?"?)[0-9]+/\1\2N/g; s/debug_error_string = .*>/>/'
}

suites=("$@")
[ $# != 0 ] || suites=(clientv3 jetcd node python python-old-grpc rust etcd-client-tests etcd3-tests aetcd-tests)
status=0
export PATH=$etcd:$PATH
for suite in "${suites[@]}"; do
  type "install_$suite" >/dev/null 2>&1 || fail "there is no suite $suite"
  run=()
  "install_$suite"
  for server in etcd detcd; do
    binary=$etcd/etcd
    [ $server = etcd ] || binary=$detcd
    ./beside-cluster.sh "$binary" "${run[@]}" $([[ $suite = *-tests ]] || echo http://127.0.0.1:2379) 2>"$work/$suite.$server.log" | mask >"$work/$suite.$server" || {
      # Otherwise a program that ends early on both servers would seem to work.
      echo "clients: $suite did not get to its end on $server; see $work/$suite.$server.log" >&2
      status=1
    }
  done
  calls=$(wc -l <"$work/$suite.etcd")
  differ=$(diff "$work/$suite.etcd" "$work/$suite.detcd" | grep -c '^<' || true)
  printf '%-18s %3d calls or tests, %d differ\n' "$suite" "$calls" "$differ"
  if ! diff "$work/$suite.etcd" "$work/$suite.detcd" >"$work/$suite.diff" || [ "$calls" = 0 ]; then
    cut -c 1-400 "$work/$suite.diff"
    status=1
  fi
done
exit $status
