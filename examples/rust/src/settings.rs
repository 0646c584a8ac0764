//! A program keeps a copy of all keys under `settings/`, which a watch keeps up to date.
//!
//! When the connection breaks, the watch must resume right after the last change that it has seen. The old form starts
//! from the current revision, and never learns of the changes in between.
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use etcd_client::{Client, Error, EventType, GetOptions, WatchOptions};
use tokio::time::sleep;

use crate::Form;

pub type Settings = Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>;

const PREFIX: &str = "settings/";

pub async fn follow(mut client: Client, settings: Settings, form: Form) {
    let mut seen = None;
    loop {
        // An error means that the connection is broken.
        let _ = watch(&mut client, &settings, &mut seen, form).await;
        sleep(Duration::from_millis(100)).await;
    }
}

/// `seen` is the revision up to which the settings have all changes.
async fn watch(client: &mut Client, settings: &Settings, seen: &mut Option<i64>, form: Form) -> Result<(), Error> {
    let from = match *seen {
        Some(revision) => revision,
        None => {
            let answer = client.get(PREFIX, Some(GetOptions::new().with_prefix())).await?;
            let all = answer.kvs().iter().map(|kv| (kv.key().to_vec(), kv.value().to_vec()));
            *settings.lock().unwrap() = all.collect();
            *seen.insert(answer.header().map_or(0, |header| header.revision()))
        }
    };
    let options = match form {
        Form::Old => WatchOptions::new().with_prefix(),
        Form::Fixed => WatchOptions::new().with_prefix().with_start_revision(from + 1),
    };
    let mut changes = client.watch(PREFIX, Some(options)).await?;
    while let Some(answer) = changes.message().await? {
        if answer.canceled() {
            *seen = None; // The revisions that the watch needs were compacted.
            return Ok(());
        }
        for event in answer.events() {
            let Some(kv) = event.kv() else { continue };
            match event.event_type() {
                EventType::Put => settings.lock().unwrap().insert(kv.key().to_vec(), kv.value().to_vec()),
                EventType::Delete => settings.lock().unwrap().remove(kv.key()),
            };
            *seen = Some(kv.mod_revision());
        }
    }
    Ok(())
}
