//! Linker arguments for the NIF library.

fn main() {
    match std::env::var("CARGO_CFG_TARGET_OS").as_deref() {
        // Keep the library mapped: the VM may unload the module while a thread still has
        // destructors in it.
        Ok("linux") => println!("cargo::rustc-link-arg=-Wl,-z,nodelete"),
        // The VM provides the `enif_` symbols when it loads the library.
        Ok("macos") => println!("cargo::rustc-link-arg=-Wl,-undefined,dynamic_lookup"),
        _ => {}
    }
}
