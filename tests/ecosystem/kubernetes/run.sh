#!/usr/bin/env bash
# Runs kube-apiserver on detcd, and checks the behaviour that Kubernetes relies on. It does so on one member, and then
# on three while some of them are killed. It prints a line for each check, and fails if a check fails.
#
# Needs Go 1.26. The first run builds kube-apiserver, which takes five minutes on two idle cores. Later runs take a
# minute. DETCD_BIN names the server's binary. Without it, target/release/detcd is used, and built if it is missing. The
# checks also pass on etcd:
#
#   DETCD_BIN=tests/reference-etcd/bin/3.6/etcd cargo xtask kubernetes
#
# With DETCD_KEEP set, the data and the logs are kept. KUBE_APISERVER names a binary to use instead of building one.
#
# With the arguments ETCD CHART.svg, it benchmarks both stores instead, as `cargo xtask bench kubernetes` does.
set -euo pipefail

fail() {
  echo "kubernetes: $1" >&2
  exit 1
}

store=$(realpath --canonicalize-missing "${DETCD_BIN:-$(dirname "$0")/../../../target/release/detcd}")
apiserver=$(realpath --canonicalize-missing "${KUBE_APISERVER:-$(dirname "$0")/bin/kube-apiserver}")
case $# in
0) ;;
2) set -- "$(realpath --canonicalize-missing "$1")" "$(realpath --canonicalize-missing "$2")" ;;
*) fail 'give no argument, or ETCD CHART.svg' ;;
esac
cd "$(dirname "$0")"
command -v go >/dev/null || fail 'kube-apiserver is built with Go: install Go 1.26 or later'
export GOFLAGS=-mod=readonly CGO_ENABLED=0

# The stamp holds the checksum of the files that pin the release. An interrupted or outdated build has no such stamp.
pins=$(cat go.mod go.sum | cksum)
if [ -z "${KUBE_APISERVER:-}" ] && [ "$(cat bin/stamp 2>/dev/null)" != "$pins" ]; then
  echo 'kubernetes: building kube-apiserver; this takes five minutes or more the first time' >&2
  rm -rf bin
  go build -trimpath -ldflags='-s -w' -o bin/ k8s.io/kubernetes/cmd/kube-apiserver ||
    fail 'go build of kube-apiserver failed, see above; it needs the Go module proxy or a filled module cache'
  echo "$pins" >bin/stamp
fi
go test -trimpath ./checks >&2 || fail 'a test of the checks failed, see above'
go build -trimpath -o bin/ ./checks || fail 'go build of the checks failed, see above'

if [ ! -x "$store" ]; then
  [ -z "${DETCD_BIN:-}" ] || fail "DETCD_BIN is $store, which is no program"
  (cd ../../.. && cargo build --release --package detcd) || fail 'cargo cannot build the daemon, see above'
fi

dir=$(mktemp -d)
# With job control the checks and all servers that they start are one process group.
set -m
bin/checks "$store" "$apiserver" "$dir" "$@" &
checks=$!
set +m
finish() {
  status=$?
  trap - EXIT
  kill -KILL -- "-$checks" 2>/dev/null || true
  wait "$checks" 2>/dev/null || true
  if [ $status != 0 ]; then
    tail -n 15 "$dir"/*/*.log | cut -c 1-300 >&2 || true
  fi
  if [ -n "${DETCD_KEEP:-}" ]; then
    echo "kubernetes: the data and the logs are in $dir" >&2
  else
    rm -rf "$dir"
  fi
  exit $status
}
trap finish EXIT
trap 'exit 130' INT TERM HUP
wait "$checks"
