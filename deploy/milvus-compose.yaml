# The service etcd in the Compose file of Milvus. Only the image differs. No registry has it, so load it first:
#   docker load --input detcd-VERSION-image-PROCESSOR.tar.gz
services:
  etcd:
    container_name: milvus-etcd
    image: detcd:0.2.0
    environment:
      - ETCD_AUTO_COMPACTION_MODE=revision
      - ETCD_AUTO_COMPACTION_RETENTION=1000
      - ETCD_QUOTA_BACKEND_BYTES=4294967296
      - ETCD_SNAPSHOT_COUNT=50000
    volumes:
      - ./volumes/etcd:/etcd
    command: etcd -advertise-client-urls=http://etcd:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd
