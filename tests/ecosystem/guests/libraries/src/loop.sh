#!/bin/sh
# This script writes a key with curl once a second, and reads it back.
set -eu

call() {
  member=1
  until curl --silent --show-error --fail --max-time 1 --data "$2" "http://n$member:2379/v3/kv/$1"; do
    member=$((member % 3 + 1))
    sleep 0.2
  done
}

for round in $(seq 8); do
  key=$(printf %s "key-$round" | base64)
  call put "{\"key\":\"$key\",\"value\":\"$key\"}" >/dev/null
  call range "{\"key\":\"$key\"}" | grep --quiet "\"value\":\"$key\""
  echo "round $round is done"
  sleep 1
done
