#!/usr/bin/env bash
# proxy.sh KIND COMMAND... URL: starts a proxy in front of the member at the URL, and runs the command with the URL of the proxy instead.
# KIND is nginx, haproxy or traefik.
set -euo pipefail
kind=$1
command=("${@:2:$#-2}")
member=${!#}
host=${member#http://}
address=127.0.0.1:9379
dir=$(mktemp -d)

case $kind in
nginx)
  cat >"$dir/nginx.conf" <<END
daemon off;
pid $dir/pid;
error_log stderr;
events {}
http {
  access_log off;
  server {
    listen $address http2;
    client_max_body_size 0;
    location / {
      grpc_pass grpc://$host;
      grpc_read_timeout 1h;
      grpc_send_timeout 1h;
    }
  }
}
END
  proxy=(nginx -p "$dir" -c "$dir/nginx.conf")
  ;;
haproxy)
  cat >"$dir/haproxy.cfg" <<END
defaults
  mode http
  timeout connect 5s
  timeout client 1h
  timeout server 1h
listen etcd
  bind $address proto h2
  server m1 $host proto h2
END
  proxy=(haproxy -db -f "$dir/haproxy.cfg")
  ;;
traefik)
  cat >"$dir/routes.yml" <<END
http:
  routers:
    etcd: {rule: "PathPrefix(\`/\`)", service: etcd, entryPoints: [etcd]}
  services:
    etcd: {loadBalancer: {servers: [{url: "h2c://$host"}]}}
END
  proxy=(traefik "--entryPoints.etcd.address=$address" --entryPoints.etcd.transport.respondingTimeouts.readTimeout=0
    "--providers.file.filename=$dir/routes.yml" --global.checkNewVersion=false --global.sendAnonymousUsage=false)
  ;;
*)
  echo "proxy.sh: there is no proxy '$kind'" >&2
  exit 64
  ;;
esac

"${proxy[@]}" >&2 &
process=$!
finish() {
  kill $process 2>/dev/null || true
  wait $process || true
  rm -rf "$dir"
}
trap finish EXIT
for _ in $(seq 100); do
  etcdctl --endpoints $address endpoint health >/dev/null 2>&1 && break
  sleep 0.1
done
"${command[@]}" http://$address
