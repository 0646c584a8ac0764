//! A new member gets a segment and a `db` that are too large for one read or write, and must start from each.
use std::collections::BTreeMap;

use detcd_node::config::{Config, InitialMember};

use super::drill;
use crate::{
    faults::Injection,
    history::{NodeNumber, Put, Request},
    world::{
        addresses::{node_ip, peer_url},
        isolated::IsolatedNet,
        seed::Seed,
    },
};

/// Members read and write a mebibyte at a time. The values together are a little more than two.
const VALUE_BYTES: u64 = 720_000;
const VALUES: u64 = 3;
const SEGMENT_BYTES: u64 = 3 << 20;

/// What happens before each start. A start rewrites the last segment, and only the next one reads what it has written.
const TROUBLES: [Trouble; 4] = [Trouble::PowerLoss, Trouble::FullDisk, Trouble::PowerLoss, Trouble::Stop];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trouble {
    PowerLoss,
    /// A power loss, after which the disk has no room for a second segment.
    FullDisk,
    Stop,
}

pub async fn run(injection: &Injection<'_>, seed: Seed) {
    let got = restart_again_and_again(seed).await.err();
    injection.record_trial("a new member with large values", &["keeps them"], got.as_deref().unwrap_or("keeps them"));
}

async fn restart_again_and_again(seed: Seed) -> Result<(), String> {
    let (net, mut draw) = (IsolatedNet::new(seed.child("isolated", 0)), seed.draws());
    let mut machine = net.machine(NodeNumber(1), node_ip(1));
    let config = drill::config("large", node_ip(1), &peer_url(NodeNumber(1)));
    let own = InitialMember { name: config.name.clone(), peer_urls: config.advertise_peer_urls.clone() };
    // The only voter must not wait for an election timeout.
    let election_ms = 2 * drill::PATIENCE.as_millis() as u64;
    let config = Config { initial_cluster: vec![own], election_ms, segment_bytes: SEGMENT_BYTES, ..config };
    machine.start(&config);
    drill::wait_until_serving(&machine).await?;
    let mut right = BTreeMap::new();
    for number in 0..VALUES {
        // Each word of 8 bytes has its own position in it, so bytes in the wrong place show.
        let key = format!("key {number}");
        let value: String = (0..VALUE_BYTES / 8 + draw.below(999)).map(|word| format!("{number}{word:07}")).collect();
        let (lease, keeps_lease, previous) = (0, false, false);
        let put = Put { key: key.as_str().into(), value: Some(value.as_str().into()), lease, keeps_lease, previous };
        drill::ask(&*net.client, &config, Request::Put(put)).await?;
        right.insert(key, value);
    }
    for trouble in TROUBLES {
        match trouble {
            Trouble::PowerLoss | Trouble::FullDisk => machine.power_off(),
            Trouble::Stop => drill::stop(&mut machine).await,
        }
        machine.disk().set_capacity((trouble == Trouble::FullDisk).then(|| machine.disk().used() + SEGMENT_BYTES / 2));
        machine.start(&config);
        drill::wait_until_serving(&machine).await.map_err(|error| format!("after {trouble:?} it {error}"))?;
    }
    let got = drill::served_keys(&machine, &*net.client, &config).await?;
    if got == right { Ok(()) } else { Err(format!("has {} keys, and not the values that were put", got.len())) }
}
