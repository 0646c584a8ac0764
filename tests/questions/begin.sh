# Sourced before each question. The question has a network of its own with three hosts. `etcd` in PATH is the server under test.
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
