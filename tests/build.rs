//! Generates Rust code from the `.proto` files, without `protoc`. `tidy/generated.rs` compares it with the committed code.
mod probes;

use std::{
    env,
    error::Error,
    fs,
    path::{Path, PathBuf},
};

fn main() -> Result<(), Box<dyn Error>> {
    let tests = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?);
    probes::set_cfgs(&tests);
    let proto = tests.join("../node/proto");
    println!("cargo::rerun-if-changed={}", proto.display());
    let out = PathBuf::from(env::var("OUT_DIR")?);
    for folder in ["messages", "services"] {
        fs::create_dir_all(out.join(folder))?;
    }
    generate_messages(&proto, &out.join("messages"))?;
    generate_services(&proto, &out.join("services"))
}

fn generate_messages(proto: &Path, out: &Path) -> Result<(), Box<dyn Error>> {
    let files = ["mvcc", "auth", "rpc", "membership", "lease", "internal", "legacy", "wal", "snap", "raft"];
    let files = files.map(|name| proto.join("etcd").join(name).with_extension("proto"));
    let types = protox::compile(files.into_iter().chain([proto.join("repair.proto")]), [proto])?;
    prost_build::Config::new().bytes(["."]).out_dir(out).compile_fds(types)?;
    Ok(())
}

/// Generates the gRPC services apart from their messages, because the core needs only those.
fn generate_services(proto: &Path, out: &Path) -> Result<(), Box<dyn Error>> {
    let services = ["etcd/rpc.proto", "etcd/lock.proto", "etcd/election.proto", "health.proto"];
    let mut files = protox::Compiler::new([proto])?;
    files.include_imports(true).open_files(services.map(|file| proto.join(file)))?;
    // For the JSON gateway.
    fs::write(out.join("types.bin"), files.encode_file_descriptor_set())?;
    let builder = tonic_prost_build::configure().bytes(".").build_transport(false).out_dir(out);
    let messages = ["mvccpb", "authpb", "etcdserverpb"];
    let builder = messages
        .iter()
        .fold(builder, |builder, name| builder.extern_path(format!(".{name}"), format!("crate::{name}")));
    builder.compile_fds(files.file_descriptor_set())?;
    Ok(())
}
