# Converts the output of `cargo tree --prefix depth --format ' {p}|{l}'` to a CycloneDX 1.5 SBOM.
# $lock is the text of Cargo.lock, which has the checksums.

($lock
    | [scan("name = \"([^\"]+)\"\nversion = \"([^\"]+)\"\nsource = \"[^\"]+\"\nchecksum = \"([^\"]+)\"")]
    | map({key: "\(.[0])@\(.[1])", value: .[2]})
    | from_entries) as $checksums

| [split("\n")[]
    | capture("^(?<depth>[0-9]+) (?<name>[^ ]+) v(?<version>[^ |]+)[^|]*\\|(?<license>.*?)( \\(\\*\\))?$")
    | .depth |= tonumber
    | .ref = "\(.name)@\(.version)"] as $crates

# A crate's parent is the closest crate above it with a smaller depth.
| (reduce $crates[] as $crate ({path: [], children: {}};
    .path = .path[:$crate.depth] + [$crate.ref]
    | if $crate.depth > 0 then .children[.path[-2]] += [$crate.ref] else . end)
    | .children) as $children

| def component:
    {type: "library", "bom-ref": .ref, name, version}
    + (if .license == "" then {} else {licenses: [{expression: (.license | gsub(" */ *"; " OR "))}]} end)
    # Only crates from the registry have a checksum and a package URL.
    + (if $checksums[.ref] then
        {purl: "pkg:cargo/\(.name)@\(.version | @uri)", hashes: [{alg: "SHA-256", content: $checksums[.ref]}]}
    else {} end);

{
    bomFormat: "CycloneDX",
    specVersion: "1.5",
    version: 1,
    metadata: {
        timestamp: (env.SOURCE_DATE_EPOCH | tonumber | todate),
        component: ($crates[0] | component | .type = "application")
    },
    components: ($crates[1:] | unique_by(.ref) | map(component)),
    dependencies: ($crates | unique_by(.ref) | map({ref, dependsOn: ($children[.ref] // [] | unique)}))
}
