disable_mlock = true

storage "etcd" {
  address      = "http://n1:2379,http://n2:2379,http://n3:2379"
  etcd_api     = "v3"
  ha_enabled   = "true"
  lock_timeout = "5s"
}

listener "tcp" {
  address     = "0.0.0.0:8200"
  tls_disable = true
}
