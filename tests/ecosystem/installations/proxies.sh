# etcdctl behind a proxy. The member can be reached with it and without it, and the proxy logs whom it is asked for.
printf '10.0.1.10 a.test b.a.test aa.test\n10.0.1.11 proxy.test\n127.0.0.1 localhost\n' >hosts
mount --bind hosts /etc/hosts
unset HTTPS_PROXY https_proxy HTTP_PROXY http_proxy NO_PROXY no_proxy
etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://10.0.1.10:2379 >member.log 2>&1 &
python3 "$(dirname "${BASH_SOURCE[0]}")/proxy_server.py" >>proxy.log 2>&1 &
await grep listening proxy.log
await etcdctl endpoint health

# asks PORT HOST VARIABLE...: a call of the host goes through this port of the proxy, or through `none`.
asks() {
  local expected="$1 CONNECT $2:2379 HTTP/1.1"
  [ "$1" != none ] || expected=
  : >proxy.log
  prints OK env "${@:3}" etcdctl --endpoints "http://$2:2379" put key value
  [ "$(cat proxy.log)" = "$expected" ] || {
    echo "with ${*:3} the proxy has logged \"$(cat proxy.log)\", and not \"$expected\"" >&2
    exit 1
  }
}

# No scheme asks for TLS, and none changes the default port.
asks 3128 a.test HTTPS_PROXY=https://proxy.test:3128
asks 3128 a.test https_proxy=proxy.test:3128
asks 443 a.test HTTPS_PROXY=https://proxy.test
asks 443 a.test HTTPS_PROXY=http://proxy.test
asks 3128 a.test HTTPS_PROXY=proxy.test:3128 https_proxy=proxy.test:443
asks none a.test HTTP_PROXY=proxy.test:3128

while read -r port host exceptions; do
  asks "$port" "$host" HTTPS_PROXY=proxy.test:3128 "NO_PROXY=$exceptions" </dev/null
done <<'END'
none localhost
none 127.0.0.1
none a.test *
none a.test x.test, A.TEST
none b.a.test a.test
3128 aa.test a.test
3128 a.test .a.test
none b.a.test .a.test
3128 a.test *.a.test
none b.a.test *.a.test:2379
3128 b.a.test *.a.test:80
3128 a.test 10.0.1.10
none 10.0.1.10 10.0.1.10:2379
none 10.0.1.10 10.0.0.0/8
3128 10.0.1.10 10.0.2.0/24,.1.10
END
