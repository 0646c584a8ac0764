//! `make-mirror`: copies keys to another cluster, and then keeps copying their changes. etcd's command is in
//! `etcdctl/ctlv3/command/make_mirror_command.go`.
use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use detcd_node::proto::{
    etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request},
    mvccpb::{KeyValue, event::EventType},
};
use tokio::time::{Instant, sleep};

use super::kv;
use crate::{
    command::{Args, Command, Kind, command, flag, number, switch, text},
    ctl::{
        calls::{Call, Response},
        client::{Client, connect},
        options::{FOREVER, Options},
        runtime::block_on,
        watcher::Watcher,
    },
    error::{Error, Result},
    output::say,
};

const KEYS_PER_PAGE: i64 = 1_000;
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub const MAKE_MIRROR: Command = command(
    "make-mirror",
    "DESTINATION",
    "copy keys and all their later changes to another cluster\n\n\
     Every 30 seconds it prints the number of writes so far. Leases are not copied.",
    |args| block_on(mirror(args)),
)
.with(&[
    text("prefix", "", "only keys that begin with this"),
    text("dest-prefix", "", "what replaces the prefix at the destination"),
    switch("no-dest-prefix", "remove the prefix at the destination"),
    number("rev", "0", "copy only the changes from this revision on"),
    number("max-txn-ops", "128", "maximum number of writes in one transaction at the destination"),
    text("dest-cacert", "", "as --cacert, for the destination"),
    text("dest-cert", "", "as --cert, for the destination"),
    text("dest-key", "", "as --key, for the destination"),
    text("dest-user", "", "as --user, for the destination"),
    text("dest-password", "", "as --password, for the destination"),
    flag("dest-insecure-transport", Kind::Switch, "true", "as --insecure-transport, for the destination"),
]);

struct Mirror {
    source: Client,
    destination: Client,
    prefix: Bytes,
    new_prefix: Bytes,
    writes: Cell<usize>,
}

async fn mirror(args: &Args) -> Result<()> {
    let [endpoint] = args.texts("make-mirror takes one destination argument")?;
    let prefix = args.bytes("prefix");
    let new_prefix = match (args.bytes("dest-prefix"), args.switch("no-dest-prefix")) {
        (none, false) if none.is_empty() => prefix.clone(),
        (given, true) if !given.is_empty() => {
            return Err(Error::bad_arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
        (given, _) => given,
    };
    let destination = Client::new(Options::of_destination(args, endpoint)?).await?;
    let mirror = Mirror { source: connect(args).await?.0, destination, prefix, new_prefix, writes: 0.into() };
    let copy = async {
        let first = if args.number("rev") > 1 { args.number("rev") } else { mirror.copy_keys().await? + 1 };
        mirror.copy_changes(first, args.number("max-txn-ops").max(1) as usize).await
    };
    let report = async {
        loop {
            sleep(REPORT_INTERVAL).await;
            say(mirror.writes.get())?;
        }
    };
    tokio::select! {
        failed = copy => failed,
        failed = report => failed,
    }
}

impl Mirror {
    /// Copies the existing keys. Returns the revision at which they were read.
    async fn copy_keys(&self) -> Result<i64> {
        let (key, range_end) = kv::with_prefix(&self.prefix);
        let mut request = RangeRequest { key, range_end, limit: KEYS_PER_PAGE, ..RangeRequest::default() };
        loop {
            let page = self.source.call(&request).await?;
            if request.revision == 0 {
                request.revision = page.header().revision;
            }
            for kv in &page.kvs {
                self.write(&self.put(kv), 1).await?;
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(request.revision),
            }
        }
    }

    /// Copies changes from revision `first` on. The changes of one revision are written in one transaction, or in
    /// several if there are more than `writes_max` changes.
    async fn copy_changes(&self, first: i64, writes_max: usize) -> Result<()> {
        let mut watcher = Watcher::of(&self.source, kv::with_prefix(&self.prefix), first);
        watcher.begin(self.source.deadline()).await?;
        loop {
            let response = watcher.next_or_fail().await?;
            let changes: Vec<_> =
                response.events.iter().filter_map(|event| Some((event.r#type(), event.kv.as_ref()?))).collect();
            let revisions = changes.chunk_by(|(_, one), (_, other)| one.mod_revision == other.mod_revision);
            for changes in revisions.flat_map(|changes| changes.chunks(writes_max)) {
                let success = changes.iter().map(|(kind, kv)| match kind {
                    EventType::Put => Request::RequestPut(self.put(kv)),
                    EventType::Delete => {
                        Request::RequestDeleteRange(DeleteRangeRequest { key: self.key(kv), ..Default::default() })
                    }
                });
                let success = success.map(|request| RequestOp { request: Some(request) }).collect();
                self.write(&TxnRequest { success, ..TxnRequest::default() }, changes.len()).await?;
            }
        }
    }

    /// Writes to the destination cluster. The first write has the usual timeout, and later writes wait without a limit
    /// for a destination that is down. If the outcome of a write is unknown, the mirror ends instead of retrying,
    /// because the first attempt could still arrive late and overwrite a newer value.
    async fn write(&self, request: &impl Call, writes: usize) -> Result<()> {
        let deadline = if self.writes.get() == 0 { self.destination.deadline() } else { Instant::now() + FOREVER };
        self.destination.call_until(request, deadline).await?;
        self.writes.set(self.writes.get() + writes);
        Ok(())
    }

    fn put(&self, kv: &KeyValue) -> PutRequest {
        PutRequest { key: self.key(kv), value: kv.value.clone(), ..PutRequest::default() }
    }

    fn key(&self, kv: &KeyValue) -> Bytes {
        [&self.new_prefix, kv.key.strip_prefix(&self.prefix[..]).unwrap_or(&kv.key)].concat().into()
    }
}
