scope: store
etcd3:
  hosts: n1:2379,n2:2379,n3:2379
restapi:
  listen: 0.0.0.0:8008
bootstrap:
  dcs:
    # These are the shortest times that Patroni accepts.
    ttl: 20
    loop_wait: 1
    retry_timeout: 3
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
  # Without checksums, pg_rewind depends on postmaster.opts, which PostgreSQL does not sync.
  initdb: [data-checksums, wal-segsize: "1"]
postgresql:
  listen: 0.0.0.0:5432
  data_dir: data
  authentication:
    superuser: { username: postgres }
    replication: { username: replicator }
  basebackup: [checkpoint: fast]
  pg_hba: [host all all all trust, host replication all all trust]
