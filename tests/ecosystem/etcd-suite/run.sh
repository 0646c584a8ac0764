#!/usr/bin/env bash
# Runs etcd's own test suites against detcd servers.
#
#   cargo xtask etcd-suite [--our-tools] [common|e2e|all] [REGULAR-EXPRESSION]
#
# The suite `common` tests a cluster in every TLS configuration, and takes ten minutes. The suite `e2e` tests flags,
# files, proxies, metrics, curl and more, and takes fifteen minutes. Without an argument, both run. skipped.txt says
# which tests are left out, and why.
#
# With --our-tools, the tests use detcd's etcdctl and etcdutl instead of etcd's.
#
# DETCD_BIN names the server's binary; without it, cargo builds one.
set -euo pipefail
cd "$(dirname "$0")"
export GOFLAGS=-mod=readonly

tools=theirs
if [ "${1:-}" = --our-tools ]; then
  tools=ours
  shift
fi
../../reference-etcd/build.sh
if [ -z "${DETCD_BIN:-}" ]; then
  cargo build --release --package detcd
  DETCD_BIN=../../../target/release/detcd
fi
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/bin"
ln -s "$(realpath "$DETCD_BIN")" "$dir/bin/etcd"
for tool in etcdctl etcdutl; do
  ln -s "$([ $tools = ours ] && echo etcd || echo "$PWD/../../reference-etcd/bin/3.6/$tool")" "$dir/bin/$tool"
done
go mod download go.etcd.io/etcd/tests/v3
module=$(go list -m -f '{{.Dir}}' go.etcd.io/etcd/tests/v3)
# Some tests look for the certificates beside the binaries, and others beside the directory in which they start.
ln -s "$module/fixtures" "$dir/fixtures"

failed=0
# suite NAME SKIPPED: runs each test in a process of its own, because some end the process or hang.
suite() {
  local suite=$1 skipped=$2 tests test result
  go test -tags e2e -c -o "$dir/$suite" "go.etcd.io/etcd/tests/v3/$suite"
  tests=$("$dir/$suite" -test.list "${pattern:-.}" -bin-dir "$dir/bin" | grep -vE "$skipped")
  for test in $tests; do
    result=ok
    env --chdir="$dir/bin" timeout --kill-after 5 300 "$dir/$suite" -test.run "^$test\$" -test.v -bin-dir "$dir/bin" -cert-dir "$module/fixtures" \
      >"$dir/log" 2>&1 || result=FAILED
    grep -q '^--- SKIP' "$dir/log" && result=skipped
    echo "$result $suite/$test"
    if [ $result = FAILED ]; then
      failed=1
      grep -vE '^/|logger.go' "$dir/log" | tail -n 30 | cut -c 1-300 >&2
    fi
  done
}

pattern=${2:-}
case ${1:-all} in
common | e2e | all) ;;
*)
  echo "cargo xtask etcd-suite: there is no suite '$1'; use common or e2e" >&2
  exit 64
  ;;
esac
[ "${1:-all}" = e2e ] || suite common '^$'
[ "${1:-all}" = common ] || suite e2e "$(sed -n 's/^\([^# ]*\) .*/\1/p' skipped.txt | paste -sd '|')"
exit $failed
