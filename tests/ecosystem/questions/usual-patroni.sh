# The lines with which people look after the etcd of Patroni.
# https://github.com/patroni/patroni/blob/master/docker/README.md and the guides of PostgreSQL distributions that have Patroni
start 10 --listen-client-urls http://10.0.1.10:2379,http://127.0.0.1:2379 && start 11 && start 12
ENDPOINTS=$all
await etcdctl --endpoints=$ENDPOINTS endpoint health
etcdctl put /service/demo/leader patroni1 --lease="$(etcdctl lease grant 60 | cut -d' ' -f2)"
etcdctl put /service/demo/initialize 7303838734793224214
etcdctl put /service/demo/config '{"ttl":30,"loop_wait":10}'

prints ', started, infra2, http://10.0.1.12:2380, http://10.0.1.12:2379' etcdctl member list
prints '| started | infra1 |' etcdctl --endpoints=$ENDPOINTS -w table member list
prints '|      true |      false |' etcdctl --endpoints=$ENDPOINTS -w table endpoint status
prints $'/service/demo/config\n\n/service/demo/initialize\n\n/service/demo/leader' etcdctl get --keys-only --prefix /service/demo
[ "$(etcdctl get /service/demo/leader --print-value-only)" = patroni1 ]
prints '{"ttl":30,"loop_wait":10}' etcdctl get /service/demo/config
[ "$(etcdctl del /service/demo/initialize)" = 1 ]
[ "$(env ETCDCTL_API=3 etcdctl del /service/demo --prefix)" = 2 ]
