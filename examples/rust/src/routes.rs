//! A gateway keeps a copy of all keys under `routes/`, which a watch keeps up to date.
//!
//! After a long disconnection, the store may have compacted the changes that the gateway missed. The old form resumes
//! at the oldest change that is left, and so keeps routes that were deleted before it. The fixed form reads all routes
//! again.
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use etcd_client::{Client, Error, Event, EventType, GetOptions, WatchOptions};
use tokio::time::sleep;

use crate::Form;

pub type Routes = Arc<Mutex<BTreeMap<String, String>>>;

const PREFIX: &str = "routes/";

pub async fn follow(mut client: Client, routes: Routes, form: Form) {
    // This is the first revision whose changes the routes may lack. 0 means that all routes must be read.
    let mut next = 0;
    loop {
        // An error means that the connection is broken.
        let _ = watch(&mut client, &routes, &mut next, form).await;
        sleep(Duration::from_millis(100)).await;
    }
}

async fn watch(client: &mut Client, routes: &Routes, next: &mut i64, form: Form) -> Result<(), Error> {
    if *next == 0 {
        let answer = client.get(PREFIX, Some(GetOptions::new().with_prefix())).await?;
        let all = answer.kvs().iter().map(|kv| Ok((kv.key_str()?.to_owned(), kv.value_str()?.to_owned())));
        *routes.lock().unwrap() = all.collect::<Result<_, Error>>()?;
        *next = answer.header().map_or(0, |header| header.revision()) + 1;
    }
    let options = WatchOptions::new().with_prefix().with_start_revision(*next);
    let mut changes = client.watch(PREFIX, Some(options)).await?;
    while let Some(answer) = changes.message().await? {
        if answer.canceled() {
            *next = match form {
                Form::Old => answer.compact_revision(),
                Form::Fixed => 0,
            };
            return Ok(());
        }
        for event in answer.events() {
            *next = apply(&mut routes.lock().unwrap(), event)? + 1;
        }
    }
    Ok(())
}

/// Applies an event to the routes, and returns its revision.
fn apply(routes: &mut BTreeMap<String, String>, event: &Event) -> Result<i64, Error> {
    let kv = event.kv().expect("every event has a key");
    match event.event_type() {
        EventType::Put => routes.insert(kv.key_str()?.to_owned(), kv.value_str()?.to_owned()),
        EventType::Delete => routes.remove(kv.key_str()?),
    };
    Ok(kv.mod_revision())
}
