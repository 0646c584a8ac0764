//! The commands `member` and `move-leader`. etcd's counterparts are `member_command.go` and `move_leader_command.go` in
//! `etcdctl/ctlv3/command`.
use detcd_node::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, StatusRequest,
};

use super::{kv, repair};
use crate::{
    command::{Args, Command, Flag, command, group, switch, text},
    ctl::{
        answers,
        calls::{Call, Response},
        client::{Client, connect, discover},
        member_id::id,
        runtime::block_on,
        status::TIMED_OUT,
    },
    error::{Error, Result},
    go, json,
    output::{Printer, Text},
};

const PEER_URLS: Flag = text("peer-urls", "", "URLs at which the other members reach this member, separated by commas");

pub const MEMBER: Command = group(
    "member",
    "the members of the cluster",
    &[
        command("list", "", "print id, state, name, peer URLs, client URLs, and whether it is a learner", |args| {
            block_on(list(args))
        })
        .with(&[kv::CONSISTENCY]),
        command("add", "NAME --peer-urls=URL", "add a member, and print the variables to start it with", |args| {
            block_on(add(args))
        })
        .with(&[PEER_URLS, switch("learner", "add the member as a learner, which does not vote until it is promoted")]),
        command("promote", "ID", "promote a learner to a voting member", |args| block_on(promote(args))),
        command("update", "ID --peer-urls=URL", "change the peer URLs of a member", |args| block_on(update(args)))
            .with(&[PEER_URLS]),
        command("remove", "ID", "remove a member", |args| block_on(remove(args))),
        repair::REPAIR,
    ],
);

pub const MOVE_LEADER: Command = command(
    "move-leader",
    "ID",
    "make another member the leader\n\nThe present leader must be among the endpoints.",
    |args| block_on(move_leader(args)),
);

async fn list(args: &Args) -> Result<()> {
    let request = MemberListRequest { linearizable: !kv::is_serializable(args)? };
    let (client, printer) = connect(args).await?;
    let response = client.call(&request).await?;
    let row = |member: &Member| {
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    let fields = |text: &mut Text| {
        for member in &response.members {
            answers::id(text, "ID", member.id);
            text.quoted("Name", &member.name);
            member.peer_ur_ls.iter().for_each(|url| text.quoted("PeerURL", url));
            member.client_ur_ls.iter().for_each(|url| text.quoted("ClientURL", url));
            text.field("IsLearner", member.is_learner);
            text.line("");
        }
    };
    let titles = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
    let answer = answers::with_fields(printer, &response, fields)
        .rows(&titles, &Vec::from_iter(response.members.iter().map(row)));
    if printer.hex { answer.json(|| json_in_hex(&response)) } else { answer }.print()
}

fn json_in_hex(response: &MemberListResponse) -> String {
    let id = |id: u64| format!("\"{id:x}\"");
    let urls = |urls: &[String]| json::list_or_null(urls.iter().map(|url| json::text(url)));
    let members = response.members.iter().map(|member| {
        json::object(&[
            ("ID", id(member.id)),
            ("name", json::text(&member.name)),
            ("peerURLs", urls(&member.peer_ur_ls)),
            ("clientURLs", urls(&member.client_ur_ls)),
        ])
    });
    let header = response.header();
    let header = [
        ("cluster_id", id(header.cluster_id)),
        ("member_id", id(header.member_id)),
        ("raft_term", header.raft_term.to_string()),
    ];
    json::object(&[("header", json::object(&header)), ("members", json::list(members))])
}

async fn add(args: &Args) -> Result<()> {
    if args.words.len() > 1 {
        let words = args.words.iter().map(|word| String::from_utf8_lossy(word));
        let urls = words.filter(|word| word.to_lowercase().starts_with("http"));
        let guesses: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
        return Err(Error::bad_arguments(format!("too many arguments{guesses}")));
    }
    let [name] = args.texts("member name not provided")?;
    let request = MemberAddRequest { peer_ur_ls: peer_urls(args)?, is_learner: args.switch("learner") };
    let (client, printer) = connect(args).await?;
    let response = client.call(&request).await?;
    answers::of(printer, &response).simple(|text| added(text, &name, &args.text("peer-urls"), &response)).print()
}

fn added(text: &mut Text, name: &str, urls: &str, response: &MemberAddResponse) {
    let new = response.member.clone().unwrap_or_default();
    let role = if new.is_learner { " as learner" } else { "" };
    text.line(format_args!("Member {:16x} added{role} to cluster {:16x}\n", new.id, response.header().cluster_id));
    let cluster = response.members.iter().flat_map(|member| {
        let name = if member.id == new.id { name } else { &member.name };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    let cluster = cluster.collect::<Vec<_>>().join(",");
    let variables = [
        ("NAME", name),
        ("INITIAL_CLUSTER", &cluster),
        ("INITIAL_ADVERTISE_PEER_URLS", urls),
        ("INITIAL_CLUSTER_STATE", "existing"),
    ];
    for (variable, value) in variables {
        text.line(format_args!("ETCD_{variable}={}", go::quote(value.as_bytes())));
    }
}

fn peer_urls(args: &Args) -> Result<Vec<String>> {
    Some(args.list("peer-urls"))
        .filter(|urls| !urls.is_empty())
        .ok_or_else(|| Error::bad_arguments("member peer urls not provided"))
}

async fn promote(args: &Args) -> Result<()> {
    let id = id(args)?;
    change(args, &MemberPromoteRequest { id }, id, "promoted in").await
}

async fn update(args: &Args) -> Result<()> {
    let id = id(args)?;
    change(args, &MemberUpdateRequest { id, peer_ur_ls: peer_urls(args)? }, id, "updated in").await
}

async fn remove(args: &Args) -> Result<()> {
    let id = id(args)?;
    change(args, &MemberRemoveRequest { id }, id, "removed from").await
}

async fn change(args: &Args, request: &impl Call, id: u64, done: &str) -> Result<()> {
    let (client, printer) = connect(args).await?;
    let response = client.call(request).await?;
    let cluster = response.header().cluster_id;
    answers::of(printer, &response).line(format_args!("Member {id:16x} {done} cluster {cluster:16x}")).print()
}

async fn move_leader(args: &Args) -> Result<()> {
    let [target] = args.texts("move-leader command needs 1 argument")?;
    let target_id = go::parse_hex(&target).map_err(Error::bad_arguments)?;
    let printer = Printer::new(args)?;
    let options = discover(args).await?;
    let mut failure = None;
    for endpoint in &options.endpoints {
        let asked = async {
            let client = Client::new(options.only(endpoint)).await?;
            Ok((client.call(&StatusRequest {}).await?, client))
        };
        match asked.await {
            Ok((status, client)) if status.leader == status.header().member_id => {
                let response =
                    client.call(&MoveLeaderRequest { target_id }).await.map_err(|error| match &error.text {
                        text if text == TIMED_OUT || text.contains("timed out") => {
                            error.advise(format!("member {target_id:x} has not taken over; check that it runs"))
                        }
                        _ => error,
                    })?;
                let line = format!("Leadership transferred from {:x} to {target_id:x}", status.leader);
                return answers::of(printer, &response).line(line).print();
            }
            Ok(_) => {}
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    let none = Error::bad_arguments(format!("no leader endpoint given at [{}]", options.endpoints.join(" ")));
    Err(failure
        .unwrap_or(none.advise("add the leader to --endpoints; it is marked in: endpoint status --cluster -w table")))
}
