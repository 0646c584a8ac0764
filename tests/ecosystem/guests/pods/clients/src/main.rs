//! Finds the pod `shell` with kube-rs.
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client};

#[tokio::main(flavor = "current_thread")]
async fn main() -> kube::Result<()> {
    Api::<Pod>::default_namespaced(Client::try_default().await?).get("shell").await.map(drop)
}
