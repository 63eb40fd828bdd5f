//! `codegen`: the checked-in Rust of the `.proto` files, and raft-proto's descriptor, written anew without `protoc`.

mod descriptor;
mod schema;

use std::{error::Error, fs, path::Path};

/// The crates with `.proto` files, each with its folder for generated code, and those files in its folder `proto`.
const CRATES: [(&str, &str, &[&str]); 2] = [
    ("kv", "src/pb", &["kv.proto"]),
    ("etcd-proto", "src/generated", &["rpc.proto", "auth.proto", "lock.proto", "election.proto"]),
];

/// The messages with a password, hash or token. Their `Debug` is in `redacted.rs` of `oarlock-etcd-proto`.
const WITH_SECRETS: [&str; 5] = [
    ".authpb.User",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
];

/// Parses the `.proto` files under `root` (the workspace) and writes messages, servers and clients to their
/// crates; with `check` set, writes nothing and fails if what is checked in differs.
///
/// # Errors
/// A `.proto` file that does not parse, a folder that cannot be read or written, or (with `check`) stale code.
pub(crate) fn run(root: &Path, check: bool) -> Result<(), Box<dyn Error>> {
    update(&root.join(descriptor::FILE), &descriptor::of_raft_proto(root)?, check)?;
    CRATES.iter().try_for_each(|(name, out, files)| generate(root, name, out, files, check))
}

fn generate(
    root: &Path,
    name: &str,
    out: &str,
    files: &[&str],
    check: bool,
) -> Result<(), Box<dyn Error>> {
    let proto = |name: &str| root.join(format!("crates/{name}/proto"));
    let out = root.join(format!("crates/{name}/{out}"));
    let files = files.iter().map(|file| proto(name).join(file));
    let descriptors = protox::compile(files, [proto(name), proto("kv")])?;

    let fresh = root.join("target/codegen");
    if fresh.exists() {
        fs::remove_dir_all(&fresh)?; // a package that was renamed leaves nothing behind
    }
    fs::create_dir_all(&fresh)?;

    if name == "etcd-proto" {
        fs::write(fresh.join("schema.rs"), schema::tables(&descriptors)?)?;
    }

    // With default methods, a server or a mock implements only the calls that it serves through the trait.
    let mut builder = tonic_prost_build::configure().bytes(".").generate_default_stubs(true);
    if name != "kv" {
        builder = builder.extern_path(".oarlockkv", "::oarlock_kv::pb"); // the messages of `kv.proto`
        builder = builder.skip_debug(WITH_SECRETS);
    }
    builder.out_dir(&fresh).emit_rerun_if_changed(false).compile_fds(descriptors)?;

    for entry in fs::read_dir(&fresh)? {
        let generated = entry?;
        update(&out.join(generated.file_name()), &fs::read(generated.path())?, check)?;
    }
    Ok(())
}

/// Writes `content` to `file` if it has another one. With `check` set, that is an error instead.
fn update(file: &Path, content: &[u8], check: bool) -> Result<(), Box<dyn Error>> {
    if fs::read(file).is_ok_and(|known| known == content) {
        return Ok(());
    }
    if check {
        return Err(format!("{} is stale: run `cargo xtask codegen`", file.display()).into());
    }
    Ok(fs::write(file, content)?)
}
