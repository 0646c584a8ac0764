//! The commands `compaction`, `alarm` and `downgrade`. etcd's counterparts are `compaction_command.go`,
//! `alarm_command.go` and `downgrade_command.go` in `etcdctl/ctlv3/command`.
use detcd_node::proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, DowngradeRequest, alarm_request::AlarmAction,
    downgrade_request::DowngradeAction,
};

use crate::{
    command::{Args, Command, command, group, switch},
    ctl::{answers, client::connect, runtime::block_on},
    error::{Error, Result},
    go,
    output::{Printer, Text, say},
};

pub const COMPACTION: Command =
    command("compaction", "REVISION", "discard the history before a revision", |args| block_on(compact(args)))
        .with(&[switch("physical", "wait until the member has removed the old revisions")]);

pub const ALARM: Command = group(
    "alarm",
    "alarms, which stop writes",
    &[
        command("list", "", "print all alarms", |args| block_on(list(args))),
        command("disarm", "", "end all alarms", |args| block_on(disarm(args))),
    ],
);

pub const DOWNGRADE: Command = group(
    "downgrade",
    "downgrade the cluster to the previous version of etcd",
    &[
        command("validate", "VERSION", "check that the cluster can go back to a version, such as 3.5", |args| {
            block_on(downgrade(args, DowngradeAction::Validate))
        }),
        command("enable", "VERSION", "lower the cluster version", |args| {
            block_on(downgrade(args, DowngradeAction::Enable))
        }),
        command("cancel", "", "end a downgrade", |args| block_on(downgrade(args, DowngradeAction::Cancel))),
    ],
);

async fn compact(args: &Args) -> Result<()> {
    let [revision] = args.texts("compaction command needs 1 argument")?;
    let revision = go::parse_int(&revision, 10).map_err(Error::failed)?;
    let (client, _) = connect(args).await?;
    client.call(&CompactionRequest { revision, physical: args.switch("physical") }).await?;
    say(format_args!("compacted revision {revision}"))
}

async fn list(args: &Args) -> Result<()> {
    let [] = args.texts("alarm list command accepts no arguments")?;
    let (client, printer) = connect(args).await?;
    print_alarms(printer, &client.call(&AlarmRequest::default()).await?)
}

async fn disarm(args: &Args) -> Result<()> {
    let [] = args.texts("alarm disarm command accepts no arguments")?;
    let (client, printer) = connect(args).await?;
    let mut ended = AlarmResponse::default();
    for alarm in client.call(&AlarmRequest::default()).await?.alarms {
        let request =
            AlarmRequest { action: AlarmAction::Deactivate.into(), member_id: alarm.member_id, alarm: alarm.alarm };
        ended.alarms.extend(client.call(&request).await?.alarms);
    }
    print_alarms(printer, &ended)
}

fn print_alarms(printer: Printer, response: &AlarmResponse) -> Result<()> {
    let simple = |text: &mut Text| {
        for alarm in &response.alarms {
            let member = if alarm.member_id == 0 { String::new() } else { format!("memberID:{} ", alarm.member_id) };
            text.line(format_args!("{member}alarm:{} ", alarm.alarm().as_str_name()));
        }
    };
    let fields = |text: &mut Text| {
        for alarm in &response.alarms {
            answers::id(text, "MemberID", alarm.member_id);
            text.field("AlarmType", alarm.alarm().as_str_name());
            text.line("");
        }
    };
    answers::with_fields(printer, response, fields).simple(simple).print()
}

async fn downgrade(args: &Args, action: DowngradeAction) -> Result<()> {
    let [version] = match (action, args.words.len()) {
        (DowngradeAction::Cancel, _) => [String::new()],
        (_, 0) => return Err(Error::bad_arguments("TARGET_VERSION not provided")),
        (_, 1) if args.words[0].is_empty() => return Err(Error::bad_arguments("target version not provided")),
        _ => args.texts("too many arguments")?,
    };
    let (client, printer) = connect(args).await?;
    let response = client.call(&DowngradeRequest { action: action.into(), version }).await?;
    let line = format!("Downgrade {} success, cluster version {}", args.command().name, response.version);
    answers::of(printer, &response).line(line).print()
}
