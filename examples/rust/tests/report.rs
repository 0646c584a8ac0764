use std::time::Duration;

use detcd_test::{Fenced, Network, sleep};
use etcd_client::{Channel, Client, LockOptions};

/// The service: it takes a lock, and then writes a report every second.
async fn service(name: &str, network: Network, report: Fenced) {
    let channel = Channel::Custom(network.default_channel().into());
    let mut client = Client::from_channel(channel, None).await.unwrap();
    let lease = client.lease_grant(5, None).await.unwrap().id();
    let lock = client.lock("report", Some(LockOptions::new().with_lease(lease))).await.unwrap();
    loop {
        report.write(name, lock.header().unwrap().revision());
        sleep(Duration::from_secs(1)).await;
    }
}

#[test]
#[should_panic = "check: report: a writes with token 2, after b has written with token 4"]
fn only_the_holder_of_the_lock_writes() {
    detcd_test::run(|world| async move {
        let report = world.fenced("report");
        for name in ["a", "b"] {
            let report = report.clone();
            world.start(name, move |network| service(name, network, report.clone()));
            sleep(Duration::from_secs(3)).await;
        }
        sleep(Duration::from_secs(20)).await;
    });
}
