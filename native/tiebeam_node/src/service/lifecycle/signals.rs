//! Keeps the signals that a service ignores from being ignored by its subprocesses.

use std::ffi::c_int;

/// The VM ignores SIGFPE, and a shell ignores the others for a background job or under `nohup`.
/// `exec` preserves that, but resets a signal that is caught. The service itself thus remains
/// unaffected by a Ctrl-C that is meant for the VM.
pub(crate) fn reset_for_subprocesses() {
    extern "C" fn discard(_signal: c_int) {}

    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT] {
        replace_if_ignored(signal, Some(discard));
    }
    // After a handler, the faulting instruction would run again.
    replace_if_ignored(libc::SIGFPE, None);
}

/// Installs a handler, or else the default action.
#[allow(unsafe_code, reason = "the standard library lacks this call")]
fn replace_if_ignored(signal: c_int, handler: Option<extern "C" fn(c_int)>) {
    // SAFETY: zero is a valid `sigaction`, the pointers are valid or null, and the only handler
    // does nothing.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &mut action);
        if action.sa_sigaction == libc::SIG_IGN {
            action.sa_sigaction = handler.map_or(libc::SIG_DFL, |it| it as libc::sighandler_t);
            action.sa_flags = libc::SA_RESTART;
            libc::sigaction(signal, &action, std::ptr::null_mut());
        }
    }
}
