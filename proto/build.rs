//! Compiles every file in `proto/` without requiring `protoc` to be installed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");

    let mut files = Vec::new();
    for entry in std::fs::read_dir("proto")? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    files.sort();

    // A server has thousands of agent streams, so they use a codec with minimal buffers.
    let (agent_files, other_files): (Vec<_>, Vec<_>) =
        files.into_iter().partition(|path| path.ends_with("agent.proto"));
    let compile = |files: &[_]| protox::compile(files, ["proto"]);
    tonic_prost_build::configure().bytes(".").btree_map(".").compile_fds(compile(&other_files)?)?;
    let sparing = tonic_prost_build::configure().bytes(".").codec_path("crate::codec::SparingCodec");
    sparing.compile_fds(compile(&agent_files)?)?;
    Ok(())
}
