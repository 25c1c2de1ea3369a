//! Classifies the errors of the system's resolver.

use std::io;

/// Whether a lookup failed because the host does not exist, and not because DNS is down.
///
/// The standard library keeps only the text of `getaddrinfo`'s error. glibc, macOS and Windows
/// call `EAI_AGAIN` temporary, and musl says to try again.
pub(crate) fn is_unknown_host(error: &io::Error) -> bool {
    let text = error.to_string().to_lowercase();
    let is_outage = ["temporary", "try again", "non-recoverable"].map(|words| text.contains(words));
    // An error of the OS, such as a shortage of file descriptors, is no reply.
    let is_reply = error.raw_os_error().is_none() && error.kind() != io::ErrorKind::TimedOut;
    is_reply && !is_outage.contains(&true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_says_nothing_about_a_host() {
        let is_unknown = |text| is_unknown_host(&io::Error::other(text));
        assert!(is_unknown("Name or service not known"));
        assert!(!is_unknown("Temporary failure in name resolution"));
        assert!(!is_unknown("Try again"));
        assert!(!is_unknown_host(&io::Error::from_raw_os_error(24)));
        assert!(!is_unknown_host(&io::ErrorKind::TimedOut.into()));
    }
}
