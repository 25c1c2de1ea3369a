//! Linker arguments for the NIF library, and the digest of its sources.
//!
//! `Tiebeam.Native.Sources` computes the same digest, and explains what it covers.

use std::path::Path;

/// Modules that the Hex package omits.
const TEST_MODULES: [&str; 3] = ["properties", "simulation", "tests"];

fn main() {
    match std::env::var("CARGO_CFG_TARGET_OS").as_deref() {
        // Keep the library mapped: the VM may unload the module while a thread still has
        // destructors in it.
        Ok("linux") => println!("cargo::rustc-link-arg=-Wl,-z,nodelete"),
        // The VM provides the `enif_` symbols when it loads the library.
        Ok("macos") => println!("cargo::rustc-link-arg=-Wl,-undefined,dynamic_lookup"),
        _ => {}
    }

    // A patched NIF declares which sources it stands for.
    println!("cargo::rerun-if-env-changed=TIEBEAM_NIF_DIGEST");
    let digest = match std::env::var("TIEBEAM_NIF_DIGEST") {
        Ok(digest) if !digest.is_empty() => digest,
        _ => digest(),
    };
    println!("cargo::rustc-env=SOURCE_STAMP=tiebeam_nif sources {digest};");
}

fn digest() -> String {
    let mut text = String::new();
    for name in ["tiebeam_nif", "tiebeam_core", "tiebeam_store"] {
        let directory = Path::new("..").join(name).join("src");
        append_module(&mut text, &directory.join("lib.rs"), &directory);
    }
    format!("{:08x}", crc32(text.as_bytes()))
}

/// Appends a module's source, followed by those of its submodules, which are in `directory`.
fn append_module(text: &mut String, file: &Path, directory: &Path) {
    let Ok(source) = std::fs::read_to_string(file) else {
        return;
    };
    println!("cargo::rerun-if-changed={}", file.display());
    let source = source.replace('\r', "");
    text.push_str(&source);

    for line in source.lines().filter_map(|line| line.strip_suffix(';')) {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        if let ["mod", name] | [_, "mod", name] = words[..]
            && !TEST_MODULES.contains(&name)
        {
            let file = directory.join(format!("{name}.rs"));
            append_module(text, &file, &directory.join(name));
        }
    }
}

/// The checksum of `erlang:crc32/1`. A build dependency would lengthen every user's first build.
fn crc32(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0xEDB8_8320);
    let table: Vec<u32> = (0..256).map(|byte| (0..8).fold(byte, shift)).collect();
    let update = |crc: u32, byte: &u8| (crc >> 8) ^ table[usize::from(crc as u8 ^ byte)];
    !bytes.iter().fold(!0, update)
}
