//! Finds the cluster's initial members, using the discovery method that the flags select.
use std::{collections::BTreeSet, mem::replace, time::Duration};

use detcd_core::state_machine::membership::Member;
use detcd_node::{
    config::{ClusterState, Config, parse_initial_cluster},
    runtime::host::Net,
};
use detcd_tools::{dns, registry::Registry};
use tokio::time::timeout;

use crate::flags::{
    Flags,
    bootstrap::{Bootstrap, own_entry, set_members},
};

/// The timeout for DNS answers when a member already has data. The wait is limited because the name servers may
/// themselves depend on this cluster.
const DNS_TIME_WITH_DATA: Duration = Duration::from_secs(3);

/// Finds the initial members, and puts them into the configuration. If they cannot be found, a member that already has
/// data starts anyway. It needs the list only for a repair, or if its log names no members yet.
pub async fn find_members(flags: &mut Flags, net: &dyn Net, has_data: bool) -> Result<(), String> {
    let Flags { config, tls, .. } = flags;
    let found = match replace(&mut flags.bootstrap, Bootstrap::Listed) {
        Bootstrap::Listed => return Ok(()),
        Bootstrap::Impossible(error) => Err(error),
        Bootstrap::Dns { domain, suffix } if has_data => {
            let found = timeout(DNS_TIME_WITH_DATA, by_dns(config, net, &domain, &suffix)).await;
            found.unwrap_or_else(|_| Err("--discovery-srv: the name servers have not answered in time".into()))
        }
        Bootstrap::Dns { domain, suffix } => by_dns(config, net, &domain, &suffix).await,
        Bootstrap::Registry { .. } if has_data => return Ok(()),
        Bootstrap::Registry { .. } if config.initial_cluster_state == ClusterState::Existing => {
            Err("--discovery-endpoints only finds the members of a new cluster; to join one, use --initial-cluster"
                .into())
        }
        Bootstrap::Registry { flags, token } => {
            let registry = Registry::new(&flags, &token).map_err(|error| format!("--discovery-endpoints: {error}"))?;
            let id = Member::initial(&config.name, config.advertise_peer_urls.clone(), &token).id;
            config.initial_cluster_token = token;
            registry.join(id, &own_entry(config)).await
        }
    };
    match found.and_then(|members| parse_initial_cluster(&members)) {
        Ok(members) => set_members(config, tls, members),
        Err(error) if has_data => {
            tracing::warn!(error, "ignored the flags for a first start, because this member has data");
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Finds the members in SRV records, and returns them in the form of `--initial-cluster`. SRV records do not contain
/// member names, so each other member gets a number as its name until it publishes its real name.
async fn by_dns(config: &Config, net: &dyn Net, domain: &str, suffix: &str) -> Result<String, String> {
    let services =
        dns::services("etcd-server", suffix, domain, true).await.map_err(|text| format!("{text}; {}", dns::ADVICE))?;
    let has_tls = |url: &str| url.starts_with("https:");
    let mut own = BTreeSet::new();
    for url in &config.advertise_peer_urls {
        let address = net
            .resolve(url)
            .await
            .map_err(|error| format!("cannot resolve {url}: {error}; check --initial-advertise-peer-urls"))?;
        own.insert((address, has_tls(url)));
    }
    let mut entries = Vec::new();
    let mut is_listed = false;
    let mut numbers = (0..).map(|number: u32| number.to_string()).filter(|number| *number != config.name);
    for dns::Service { url, .. } in &services {
        match net.resolve(url).await {
            Ok(address) if own.contains(&(address, has_tls(url))) => {
                is_listed = true;
                entries.push(format!("{}={url}", config.name));
            }
            // Skip a record that has this member's address and port, but the wrong scheme.
            Ok(address) if own.contains(&(address, !has_tls(url))) => {}
            resolved => {
                // Keep a record that does not resolve. etcd leaves it out, with the result that members that start at
                // different times may form different clusters.
                if let Err(error) = resolved {
                    tracing::warn!(url, %error, "an SRV record has no address, and counts as a member; remove it if it is stale");
                }
                entries.extend(numbers.next().map(|number| format!("{number}={url}")));
            }
        }
    }
    if !is_listed {
        let urls = Vec::from_iter(services.into_iter().map(|service| service.url)).join(", ");
        return Err(format!(
            "cannot find local etcd member {:?} in SRV records; --initial-advertise-peer-urls must have the scheme, address and port of one of {urls}",
            config.name
        ));
    }
    Ok(entries.join(","))
}
