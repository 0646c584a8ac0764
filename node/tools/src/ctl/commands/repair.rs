//! `check data` and `member repair`, which etcd does not have.
use std::time::Duration;

use detcd_node::proto::{
    detcdpb::{BeginRequest, CompareRequest, ComparedMember, Comparison, Standing},
    etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
};
use prost::Message;
use tokio::time::{Instant, sleep};

use crate::{
    command::{Args, Command, Kind, command, flag},
    ctl::{
        calls::Retry,
        client::{Client, Opening, connect, decode},
        member_id,
        runtime::block_on,
    },
    error::{Error, Result},
    go, json,
    output::say,
};

pub const DATA: Command = command(
    "data",
    "",
    "compare the members' keys and their history; print id, name, and same, differs or unknown\n\n\
     Only detcd has this command.",
    |args| block_on(check(args)),
);

pub const REPAIR: Command = command(
    "repair",
    "ID",
    "restart a member with the data of the others, and disarm its CORRUPT alarm\n\nOnly detcd has this command.",
    |args| block_on(repair(args)),
)
.with(&[flag("wait", Kind::Duration, "10m", "how long to wait for the end of the repair")]);

/// The minimum timeout for comparing the members' data. It is long, because each member reads all its data and the
/// comparison waits for members that are down.
const COMPARISON_TIME: Duration = Duration::from_secs(60);
/// The longest pause between two comparisons of the members' data. The pause doubles until it reaches this value.
const PAUSE_MAX: Duration = Duration::from_secs(4);

async fn call(client: &Client, path: &'static str, request: &impl Message, retry: Retry) -> Result<Comparison> {
    let mut endpoints_left = client.options.endpoints.len();
    loop {
        // First make a cheap call with the usual, shorter timeout, to find a member that responds.
        client.call(&AlarmRequest::default()).await?;
        let deadline = client.deadline().max(Instant::now() + COMPARISON_TIME);
        endpoints_left -= 1;
        match client.exchange(&Opening::new(path, request, retry), deadline).await {
            Err(error) if error.text.contains("unknown service") && endpoints_left > 0 => client.leave(&error.text),
            Err(error) if error.text.contains("unknown service") => {
                return Err(error.advise("the endpoints run etcd, or an older detcd; name another one in --endpoints"));
            }
            answer => return decode(answer?),
        }
    }
}

async fn compare(client: &Client) -> Result<Comparison> {
    call(client, "/detcdpb.Repair/Compare", &CompareRequest {}, Retry::Repeat).await
}

async fn check(args: &Args) -> Result<()> {
    let [] = args.texts("check data command accepts no arguments")?;
    let (client, printer) = connect(args).await?;
    let comparison = compare(&client).await?;
    let word = |member: &ComparedMember| member.standing().as_str_name().to_lowercase();
    let row = |member: &ComparedMember| vec![format!("{:x}", member.id), member.name.clone(), word(member)];
    let object = |member: &ComparedMember| {
        json::object(&[
            ("ID", member.id.to_string()),
            ("name", json::text(&member.name)),
            ("data", json::text(&word(member))),
        ])
    };
    let members = || json::list(comparison.members.iter().map(object));
    let answer = printer.answer().rows(&["ID", "Name", "Data"], &Vec::from_iter(comparison.members.iter().map(row)));
    let answer = answer.json(|| json::object(&[("revision", comparison.revision.to_string()), ("members", members())]));
    answer.protobuf(&comparison).print()?;
    verdict(&comparison)
}

fn verdict(comparison: &Comparison) -> Result<()> {
    let with = |standing| comparison.members.iter().find(|member| member.standing() == standing);
    if let Some(ComparedMember { id, .. }) = with(Standing::Differs) {
        Err(Error::failed(format!("the data of member {id:x} differs")).advise(format!("run: member repair {id:x}")))
    } else if with(Standing::Disputed).is_some() {
        let advice = "start the members that are down; if that does not decide it, restore the data that you trust";
        Err(Error::failed("the data differs, and no quorum has the same").advise(advice))
    } else if let Some(ComparedMember { id, .. }) = with(Standing::Unknown) {
        Err(Error::failed(format!("the data of member {id:x} cannot be compared")).advise("check that it runs"))
    } else {
        Ok(())
    }
}

/// Parses the argument as a decimal member id, which is how `alarm list` prints ids. Returns `None` if the argument is
/// short enough to be a hexadecimal id.
fn decimal_id(args: &Args) -> Option<u64> {
    let [id] = args.texts("").ok()?;
    id.parse().ok().filter(|_| id.len() > 16)
}

async fn repair(args: &Args) -> Result<()> {
    let (id, wait) = (decimal_id(args).map_or_else(|| member_id::id(args), Ok)?, args.duration("wait"));
    let (client, _) = connect(args).await?;
    let before = call(&client, "/detcdpb.Repair/Begin", &BeginRequest { member: id }, Retry::Once).await?;
    let find = |comparison: &Comparison| comparison.members.iter().find(|member| member.id == id).cloned();
    let old_run = find(&before).unwrap_or_default().run;
    let (end, mut pause) = (Instant::now() + wait, Duration::from_millis(250));
    let its_log = "the member's log says why";
    let after = loop {
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
        // Ignore errors, because the endpoint may be the member under repair, which does not answer meanwhile.
        let comparison = compare(&client).await.unwrap_or_default();
        let member = find(&comparison).filter(|member| member.run != old_run);
        match member.map_or(Standing::Unknown, |member| member.standing()) {
            Standing::Same => break comparison,
            Standing::Unknown if Instant::now() < end => {}
            Standing::Unknown => {
                let error = Error::failed(format!("member {id:x} is not back after {}", go::duration(wait)));
                return Err(error.advise(format!("the repair may still go on; {its_log}")));
            }
            Standing::Differs | Standing::Disputed => {
                return Err(Error::failed(format!("the data of member {id:x} still differs")).advise(its_log));
            }
        }
    };
    // If all members now agree, also disarm the alarm for member 0, which is raised when it is unclear whose data
    // differs.
    for member_id in [id].into_iter().chain(verdict(&after).is_ok().then_some(0)) {
        let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Corrupt.into());
        client.call(&AlarmRequest { action, member_id, alarm }).await?;
    }
    say(format_args!("Member {id:16x} has the same data as the others"))
}
