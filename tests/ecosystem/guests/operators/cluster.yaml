apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: { name: shop }
spec:
  instances: 2
  imageName: example.com/postgresql:17.10
  storage: { size: 1Gi }
  bootstrap: { initdb: { walSegmentSize: 1 } }
  postgresql:
    # These are the settings with which a failover keeps each acknowledged transaction.
    synchronous: { method: any, number: 1, dataDurability: required, failoverQuorum: true }
    parameters: { shared_buffers: 4MB }
    pg_hba: [host app app all trust]
