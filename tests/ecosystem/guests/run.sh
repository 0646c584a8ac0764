#!/usr/bin/env bash
# Runs released programs in the simulator while members fail, and prints a table: cargo xtask guests [SCENARIO...]
#
# Each scenario in this folder must pass. It must also be deterministic: RUNS runs of one seed (20 by default) must give
# the same hash while another process keeps the CPU busy, and another seed must give a different hash.
#
# `traefik` and `kube-apiserver` must be in PATH; conda-forge has them as traefik and kubernetes-server. DETCD_SIM_BIN
# names the simulator; without it, cargo builds one.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
root=$here/../../..
out=$root/target/ecosystem-guests
runs=${RUNS:-20}
[ $# -gt 0 ] || set -- "$here"/*.toml

"$root/tests/reference-etcd/build.sh"
[ -n "${DETCD_SIM_BIN:-}" ] || (cd "$root" && cargo build --bin detcd-sim)
sim=${DETCD_SIM_BIN:-$root/target/debug/detcd-sim}
mkdir -p "$out/secrets"
[ -f "$out/secrets/key.pem" ] || openssl genrsa -out "$out/secrets/key.pem" 2048
echo 'token,tester,1,system:masters' >"$out/secrets/tokens.csv"
# `python3` may be a script that starts other processes.
PATH=$root/tests/reference-etcd/bin/3.6:$(dirname "$(python3 -c 'import sys; print(sys.executable)')"):$PATH

# summary SCENARIO SEED: the hash, and the simulated and the real milliseconds.
summary() {
  if ! "$sim" run "$1" --seed "$2" --json --no-save >"$out/summary.json"; then
    echo "guests: $1 does not hold with seed $2" >&2
    return 1
  fi
  sed 's/.*"hash":"\([0-9a-f]*\)".*"simulated_ms":\([0-9]*\),"wall_ms":\([0-9]*\).*/\1 \2 \3/' "$out/summary.json"
}

busy=
trap '[ -z "$busy" ] || kill $busy' EXIT
echo '| scenario | simulated s | real s, alone | runs beside a busy process | their hashes |'
echo '|---|---:|---:|---:|---:|'
for scenario; do
  other=$(summary "$scenario" 2)
  first=$(summary "$scenario" 1)
  read -r hash simulated_ms wall_ms <<<"$first"
  sha1sum /dev/zero &
  busy=$!
  hashes=$(for _ in $(seq "$runs"); do summary "$scenario" 1 || echo failed; done | cut -d ' ' -f 1 | sort -u)
  kill $busy
  busy=
  printf '| %s | %d | %d.%d | %d | %d |\n' "$(basename "$scenario" .toml)" $((simulated_ms / 1000)) $((wall_ms / 1000)) \
    $((wall_ms % 1000 / 100)) "$runs" "$(wc -l <<<"$hashes")"
  if [ "$hashes" != "$hash" ] || [ "${other%% *}" = "$hash" ]; then
    echo "guests: $scenario: expected the hash $hash for seed 1, and another one for seed 2" >&2
    exit 1
  fi
done
