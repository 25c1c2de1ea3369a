//! `tiebeam kv export` and `import`: backups of the keys, through any member.

use std::io::{self, ErrorKind, Read as _};
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tiebeam_node::application::cli::write_private;
use tiebeam_node::{BackupError, Term};

use crate::arguments::{KvArguments, seconds};
use crate::commands::kv::{format_key, refused};
use crate::failure::Failure;
use crate::{client, member, registry};

/// Minimum time to wait for an export or an import, which may have to copy a full store.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The file name that stands for standard input or output.
const STDIO: &str = "-";

/// Writes a backup to the file, which is replaced only once the backup is complete.
pub(super) async fn export(arguments: &KvArguments) -> Result<(), Failure> {
    let path = file(arguments, "export")?;
    if path == STDIO && arguments.json {
        return Err(Failure::usage(
            "--json is not valid for an export to standard output",
        ));
    }
    let mut request = vec![Term::atom("kv"), Term::atom("export")];
    request.extend(arguments.local.then(|| Term::atom("local")));
    let reply = call(arguments, Term::tuple(request)).await?;
    let backup = reply.as_binary();
    let backup = backup.ok_or_else(|| registry::unexpected(&arguments.member.node, &reply))?;
    if path == STDIO || path == "/dev/stdout" {
        client::write(backup.as_slice())?;
    } else {
        save(path, backup.as_slice())?;
    }
    match arguments.json {
        true => client::print_json(&json!({ "bytes": backup.as_slice().len() })),
        false => Ok(()),
    }
}

fn save(path: &Path, backup: &[u8]) -> Result<(), Failure> {
    write(path, backup).map_err(|error| {
        let message = format!("failed to write {}: {error}", path.display());
        match error.kind() {
            ErrorKind::NotFound
            | ErrorKind::PermissionDenied
            | ErrorKind::IsADirectory
            | ErrorKind::NotADirectory => Failure::usage(message),
            _ => Failure::new(message),
        }
    })
}

/// Restores a backup, and prints the number of keys written.
pub(super) async fn import(arguments: &KvArguments) -> Result<(), Failure> {
    let path = file(arguments, "import")?;
    if arguments.local {
        return Err(Failure::usage(
            "--local is not valid for import, which needs the leader",
        ));
    }
    let backup = read(path)
        .map_err(|error| Failure::usage(format!("failed to read {}: {error}", path.display())))?;
    if arguments.overwrite {
        return restore(arguments, backup).await;
    }
    let request = [Term::atom("kv"), Term::atom("import"), Term::binary(backup)];
    let reply = call(arguments, Term::tuple(request)).await?;
    let keys = reply.as_integer();
    let keys = keys.ok_or_else(|| registry::unexpected(&arguments.member.node, &reply))?;
    match arguments.json {
        true => client::print_json(&json!({ "keys": keys })),
        false => client::print(format_args!("{keys}")),
    }
}

/// Like [`import`], and also prints the keys that were replaced.
async fn restore(arguments: &KvArguments, backup: Vec<u8>) -> Result<(), Failure> {
    let request = [
        Term::atom("kv"),
        Term::atom("restore"),
        Term::binary(backup),
    ];
    let reply = call(arguments, Term::tuple(request)).await?;
    let field = |name| reply.as_map()?.get_atom(name);
    let (Some(keys), Some(Term::List(replaced))) = (
        field("written").and_then(Term::as_integer),
        field("replaced"),
    ) else {
        return Err(registry::unexpected(&arguments.member.node, &reply));
    };
    let replaced: Vec<String> = replaced.iter().map(format_key).collect();
    if arguments.json {
        return client::print_json(&json!({ "keys": keys, "replaced": replaced }));
    }
    client::print(format_args!("{keys}"))?;
    (replaced.iter()).try_for_each(|key| client::print(format_args!("replaced {key}")))
}

fn file<'a>(arguments: &'a KvArguments, verb: &str) -> Result<&'a Path, Failure> {
    match (&arguments.key, &arguments.value) {
        (Some(file), None) => Ok(Path::new(file)),
        _ => Err(Failure::usage(format!(
            "expected one file: kv NAME@HOST {verb} FILE"
        ))),
    }
}

/// Sends the request, and returns the `Result` of the reply `{ok, Result}`.
async fn call(arguments: &KvArguments, request: Term) -> Result<Term, Failure> {
    let node = &arguments.member.node;
    let timeout = seconds(arguments.member.timeout).max(TIMEOUT);
    let reply = member::call_with_timeout(&arguments.member, request, timeout).await?;
    match reply.as_tuple() {
        Some([ok, result]) if ok.is_atom("ok") => Ok(result.clone()),
        Some([error, reason]) if error.is_atom("error") => Err(match backup_error(reason) {
            Some(error @ (BackupError::Invalid | BackupError::Format(_))) => {
                Failure::usage(format!("{node}: {error}"))
            }
            Some(error) => Failure::new(format!("{node}: {error}")),
            None => refused(node, reason),
        }),
        _ => Err(registry::unexpected(node, &reply)),
    }
}

fn backup_error(reason: &Term) -> Option<BackupError> {
    match reason.as_tuple() {
        Some([tag, key]) if tag.is_atom("conflict") => {
            Some(BackupError::Conflict(key.as_binary()?.as_slice().to_vec()))
        }
        Some([tag, format]) if tag.is_atom("unsupported_format") => {
            Some(BackupError::Format(format.as_integer()?.try_into().ok()?))
        }
        _ => reason
            .is_atom("invalid_backup")
            .then_some(BackupError::Invalid),
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    if path != STDIO {
        return std::fs::read(path);
    }
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Writes to a pipe or a device in place, and replaces a regular file. Follows
/// symbolic links, including dangling ones.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // `/dev/stdout` and `/dev/fd/N` name open descriptors, even if those are regular files.
    let is_descriptor = path.starts_with("/proc") || path.starts_with("/dev/fd");
    match path.metadata() {
        Ok(found) if is_descriptor || !found.is_file() => std::fs::write(path, bytes),
        // This includes cyclic links, so the recursion below is bounded.
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => match path.read_link() {
            Ok(target) => write(&path.with_file_name(target), bytes),
            Err(_) => write_private(path, bytes),
        },
    }
}
