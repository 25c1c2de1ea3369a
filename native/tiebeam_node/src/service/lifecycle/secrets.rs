//! Keeps the cookie and the init argument from the programs that a service starts.

use std::env;

/// A release exports the first of these to all its children.
const VARIABLES: [&str; 3] = ["RELEASE_COOKIE", "TIEBEAM_COOKIE", "TIEBEAM_INIT_ARG"];

/// Passes the cookie in variables such as `ERL_FLAGS` and `ELIXIR_ERL_OPTIONS`.
const FLAG: &str = "-setcookie";

/// Removes the secrets from the environment. The settings must have been read.
#[allow(unsafe_code, reason = "subprocesses inherit whatever remains")]
pub(crate) fn remove_from_environment() {
    for (name, value) in env::vars_os() {
        if VARIABLES.iter().any(|secret| name == *secret) || value.to_string_lossy().contains(FLAG)
        {
            // SAFETY: only C code on another thread could read the environment meanwhile, because
            // the standard library locks it. `run` calls this before it starts any work, and
            // requires that the application has started none. Removing an inherited variable also
            // frees no memory.
            unsafe { env::remove_var(name) };
        }
    }
}
