//! The commands `auth`, `user` and `role`. etcd's counterparts are `auth_command.go`, `user_command.go` and
//! `role_command.go` in `etcdctl/ctlv3/command`.
use bytes::Bytes;
use detcd_node::proto::{
    authpb::{Permission, UserAddOptions, permission::Type},
    etcdserverpb as pb,
};

use super::kv;
use crate::{
    command::{Args, Command, Flag, Kind, command, flag, group, switch, text, utf8},
    ctl::{answers, calls::Call, client::connect, password, runtime::block_on},
    error::{Error, Result},
    go,
    output::{Printer, Text, say},
};

const INTERACTIVE: Flag =
    flag("interactive", Kind::Switch, "true", "set to false to read the password once from standard input");
const RANGES: &[Flag] = &[kv::PREFIX, kv::FROM_KEY];

pub const AUTH: Command = group(
    "auth",
    "authentication",
    &[
        command("enable", "", "turn authentication on; the user root must exist", |args| block_on(enable(args))),
        command("disable", "", "turn authentication off", |args| block_on(disable(args))),
        command("status", "", "print whether authentication is on", |args| block_on(status(args))),
    ],
);

pub const USER: Command = group(
    "user",
    "users",
    &[
        command("add", "NAME[:PASSWORD]", "add a user", |args| block_on(add_user(args))).with(&[
            text("new-user-password", "", "password of the new user; with this flag, NAME may contain a colon"),
            switch("no-password", "add a user who can log in only with a certificate"),
            INTERACTIVE,
        ]),
        command("get", "NAME", "print a user's roles", |args| block_on(get_user(args)))
            .with(&[switch("detail", "also print the permissions of these roles")]),
        command("list", "", "print all users", |args| block_on(list_users(args))),
        command("passwd", "NAME", "change a user's password", |args| block_on(change_password(args)))
            .with(&[INTERACTIVE]),
        command("grant-role", "NAME ROLE", "grant a role to a user", |args| {
            let [user, role] = args.texts("user grant command requires user name and role name as its argument")?;
            let done = format!("Role {role} is granted to user {user}");
            block_on(change(args, &pb::AuthUserGrantRoleRequest { user, role }, done.as_bytes()))
        }),
        command("revoke-role", "NAME ROLE", "revoke a role from a user", |args| {
            let [name, role] = args.texts("user revoke-role requires user name and role name as its argument")?;
            let done = format!("Role {role} is revoked from user {name}");
            block_on(change(args, &pb::AuthUserRevokeRoleRequest { name, role }, done.as_bytes()))
        }),
        command("delete", "NAME", "delete a user", |args| {
            let [name] = args.texts("user delete command requires user name as its argument")?;
            let done = format!("User {name} deleted");
            block_on(change(args, &pb::AuthUserDeleteRequest { name }, done.as_bytes()))
        }),
    ],
);

pub const ROLE: Command = group(
    "role",
    "manage roles, which hold permissions for keys",
    &[
        command("add", "ROLE", "add a role", |args| {
            let [name] = args.texts("role add command requires role name as its argument")?;
            let done = format!("Role {name} created");
            block_on(change(args, &pb::AuthRoleAddRequest { name }, done.as_bytes()))
        }),
        command("get", "ROLE", "print a role's permissions", |args| block_on(get_role(args))),
        command("list", "", "print all roles", |args| block_on(list_roles(args))),
        command(
            "grant-permission",
            "ROLE read|write|readwrite KEY [RANGE_END]",
            "grant a permission to a role",
            |args| block_on(grant(args)),
        )
        .with(RANGES),
        command("revoke-permission", "ROLE KEY [RANGE_END]", "revoke a permission from a role", |args| {
            block_on(revoke(args))
        })
        .with(RANGES),
        command("delete", "ROLE", "delete a role", |args| {
            let [role] = args.texts("role delete command requires role name as its argument")?;
            let done = format!("Role {role} deleted");
            block_on(change(args, &pb::AuthRoleDeleteRequest { role }, done.as_bytes()))
        }),
    ],
);

/// Makes a call whose answer has only a header. `done` is the text to print in the `simple` output format.
async fn change(args: &Args, request: &impl Call, done: &[u8]) -> Result<()> {
    let (client, printer) = connect(args).await?;
    answers::with_fields(printer, &client.call(request).await?, |_| ()).simple(|text| text.raw(&[done])).print()
}

async fn enable(args: &Args) -> Result<()> {
    let [] = args.texts("auth enable command does not accept any arguments")?;
    let (client, _) = connect(args).await?;
    match client.call(&pb::AuthEnableRequest {}).await {
        Err(error) if error.text == "etcdserver: root user does not have root role" => {
            let added = client.call(&pb::AuthRoleAddRequest { name: "root".into() }).await;
            added.map_err(|error| error.advise("the user root lacks its role; run: user grant-role root root"))?;
            client.call(&pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await?;
            client.call(&pb::AuthEnableRequest {}).await?
        }
        enabled => enabled?,
    };
    say("Authentication Enabled")
}

async fn disable(args: &Args) -> Result<()> {
    let [] = args.texts("auth disable command does not accept any arguments")?;
    connect(args).await?.0.call(&pb::AuthDisableRequest {}).await?;
    say("Authentication Disabled")
}

async fn status(args: &Args) -> Result<()> {
    let [] = args.texts("auth status command does not accept any arguments")?;
    let (client, printer) = connect(args).await?;
    let status = client.call(&pb::AuthStatusRequest {}).await?;
    let lines = format!("Authentication Status: {}\nAuthRevision: {}", status.enabled, status.auth_revision);
    answers::of(printer, &status).line(lines).print()
}

async fn add_user(args: &Args) -> Result<()> {
    let [word] = args.texts("user add command requires user name as its argument")?;
    let no_password = args.switch("no-password");
    let given = args.text("new-user-password");
    let (name, password) = match word.split_once(':') {
        _ if no_password => (word, String::new()),
        _ if !given.is_empty() => (word, given),
        Some(("", _)) => return Err(Error::bad_arguments("empty user name is not allowed")),
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => (word.clone(), new_password(args, &word)?),
    };
    let done = format!("User {name} created");
    let request =
        pb::AuthUserAddRequest { name, password, options: Some(UserAddOptions { no_password }), ..Default::default() };
    change(args, &request, done.as_bytes()).await
}

async fn change_password(args: &Args) -> Result<()> {
    let [name] = args.texts("user passwd command requires user name as its argument")?;
    let password = new_password(args, &name)?;
    change(args, &pb::AuthUserChangePasswordRequest { name, password, ..Default::default() }, b"Password updated").await
}

fn new_password(args: &Args, user: &str) -> Result<String> {
    if args.switch("interactive") { password::ask_for_new(user) } else { password::read_word() }
}

async fn get_user(args: &Args) -> Result<()> {
    let [name] = args.texts("user get command requires user name as its argument")?;
    let (client, printer) = connect(args).await?;
    let user = client.call(&pb::AuthUserGetRequest { name: name.clone() }).await?;
    if !args.switch("detail") {
        let roles: String = user.roles.iter().map(|role| format!(" {role}")).collect();
        return answers::of(printer, &user).line(format_args!("User: {name}\nRoles:{roles}")).print();
    }
    say(format_args!("User: {name}"))?;
    for role in &user.roles {
        say("")?;
        print_role(printer, role, &client.call(&pb::AuthRoleGetRequest { role: role.clone() }).await?)?;
    }
    Ok(())
}

async fn list_users(args: &Args) -> Result<()> {
    let [] = args.texts("user list command requires no arguments")?;
    let (client, printer) = connect(args).await?;
    let list = client.call(&pb::AuthUserListRequest {}).await?;
    answers::of(printer, &list).simple(|text| list.users.iter().for_each(|user| text.line(user))).print()
}

async fn list_roles(args: &Args) -> Result<()> {
    let [] = args.texts("role list command requires no arguments")?;
    let (client, printer) = connect(args).await?;
    let list = client.call(&pb::AuthRoleListRequest {}).await?;
    let quoted: String = list.roles.iter().map(|role| format!(" {}", go::quote(role.as_bytes()))).collect();
    let answer = answers::with_fields(printer, &list, |text| text.line(format_args!("\"Roles\" :{quoted}")));
    answer.simple(|text| list.roles.iter().for_each(|role| text.line(role))).print()
}

async fn get_role(args: &Args) -> Result<()> {
    let [role] = args.texts("role get command requires role name as its argument")?;
    let (client, printer) = connect(args).await?;
    print_role(printer, &role, &client.call(&pb::AuthRoleGetRequest { role: role.clone() }).await?)
}

fn print_role(printer: Printer, name: &str, role: &pb::AuthRoleGetResponse) -> Result<()> {
    let simple = |text: &mut Text| {
        text.line(format_args!("Role {name}"));
        for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            text.line(title);
            if name == "root" && role.perm.is_empty() {
                text.line("\t[, <open ended>");
            }
            for Permission { key, range_end, .. } in
                role.perm.iter().filter(|right| [kind, Type::Readwrite].contains(&right.perm_type()))
            {
                let is_prefix = !key.is_empty() && kv::with_prefix(key).1 == range_end;
                let prefix = if is_prefix { [b" (prefix ", &key[..], b")"].concat() } else { Vec::new() };
                text.raw(&[b"\t", &range_text(key, range_end), &prefix]);
            }
        }
    };
    let fields = |text: &mut Text| {
        for right in &role.perm {
            text.field("PermType", format_args!(" {}", right.perm_type().as_str_name()));
            text.quoted("Key", &right.key);
            text.quoted("RangeEnd", &right.range_end);
        }
    };
    answers::with_fields(printer, role, fields).simple(simple).print()
}

fn range_text(key: &[u8], end: &[u8]) -> Vec<u8> {
    match end {
        [] => key.to_vec(),
        [0] => [b"[", key, b", <open ended>"].concat(),
        _ => [b"[", key, b", ", end, b")"].concat(),
    }
}

async fn grant(args: &Args) -> Result<()> {
    let [role, kind, key, rest @ ..] = &args.words[..] else {
        return Err(Error::bad_arguments(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    };
    let kind = utf8(kind)?;
    let known = Type::from_str_name(&kind.to_uppercase());
    let perm_type = known.ok_or_else(|| Error::bad_arguments(format!("invalid permission type: {kind}")))?.into();
    let (key, range_end) = range(args, key, rest.first())?;
    let request =
        pb::AuthRoleGrantPermissionRequest { name: utf8(role)?, perm: Some(Permission { perm_type, key, range_end }) };
    change(args, &request, format!("Role {} updated", request.name).as_bytes()).await
}

async fn revoke(args: &Args) -> Result<()> {
    let [role, typed, rest @ ..] = &args.words[..] else {
        return Err(Error::bad_arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let (key, range_end) = range(args, typed, rest.first())?;
    let kind: &[u8] = if range_end.is_empty() { b"key " } else { b"range " };
    let done = [b"Permission of ", kind, &range_text(typed, &range_end), b" is revoked from role ", role].concat();
    change(args, &pb::AuthRoleRevokePermissionRequest { role: utf8(role)?, key, range_end }, &done).await
}

/// Returns the `(key, range_end)` of a permission, taking `--prefix` and `--from-key` into account.
fn range(args: &Args, key: &Bytes, end: Option<&Bytes>) -> Result<(Bytes, Bytes)> {
    let wrong = |text| Err(Error::bad_arguments(text));
    match (end, args.switch("prefix"), args.switch("from-key")) {
        (None, true, true) => wrong("--from-key and --prefix flags are mutually exclusive"),
        (None, true, false) => Ok(kv::with_prefix(key)),
        (None, false, true) => Ok(kv::from_key(key)),
        (Some(_), true, _) => wrong("unexpected endkey argument with --prefix flag"),
        (Some(_), _, true) => wrong("unexpected endkey argument with --from-key flag"),
        // As in etcd, an empty key without `--prefix` or `--from-key` stands for the single key `\0`.
        (_, false, false) if key.is_empty() => Ok((kv::from_key(key).0, Bytes::new())),
        (end, false, false) => Ok((key.clone(), end.cloned().unwrap_or_default())),
    }
}
