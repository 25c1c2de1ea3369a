//! A single-node Raft group backed by a store.

use std::collections::BTreeMap;
use std::path::PathBuf;

use tiebeam_core::raft::MemberId;
use tiebeam_core::raft::fsm::Expect;
use tiebeam_core::raft::group::{Answer, Command, Config, Group, Read, Request, Timing, Voters};
use tiebeam_core::{CallId, Duration, Instant, NodeName};
use tiebeam_store::{Opened, Store};

fn node() -> NodeName {
    NodeName::parse("a@h").unwrap()
}

/// A temporary directory, removed on drop.
pub(crate) struct Directory(
    pub(crate) PathBuf,
    #[expect(dead_code, reason = "a guard")] pub(crate) Option<tempfile::TempDir>,
);

impl Directory {
    pub(crate) fn new() -> Self {
        let parent = tempfile::tempdir().unwrap();
        Self(parent.path().join("data"), Some(parent))
    }

    pub(crate) fn open(&self) -> Opened {
        Store::open(&self.0, &node(), "default", || MemberId(5)).unwrap()
    }
}

/// A single-node Raft group backed by a store. Its clock advances only while it handles requests.
pub(crate) struct SingleNode {
    group: Group,
    store: Store,
    now: Instant,
    replies: BTreeMap<CallId, Answer>,
}

impl SingleNode {
    pub(crate) fn start(directory: &Directory) -> Self {
        let Opened {
            store,
            member,
            stored,
        } = directory.open();
        let config = Config {
            member,
            voters: Voters::Named(vec![node()]),
            timing: Timing::LAN,
            stored,
        };
        Self {
            group: Group::new(node(), "default", 1, config).unwrap(),
            store,
            now: Instant::from_millis(1000),
            replies: BTreeMap::new(),
        }
    }

    pub(crate) fn call(&mut self, command: Command) -> Answer {
        let [reply] = &self.call_all([command])[..] else {
            unreachable!("there is an answer to each");
        };
        reply.clone()
    }

    /// Submits all commands concurrently, as many processes would.
    fn call_all(&mut self, commands: impl IntoIterator<Item = Command>) -> Vec<Answer> {
        let timeout = Duration::from_secs(10);
        self.replies.clear();
        let mut submitted = 0;
        for command in commands {
            let request = Request { command, timeout };
            self.group.asked(self.now, CallId(submitted), request);
            submitted += 1;
        }
        loop {
            self.execute();
            if self.replies.len() as u64 == submitted {
                return self.replies.values().cloned().collect();
            }
            let due = self.group.deadline().expect("it takes part");
            self.now = self.now.max(due);
            self.group.wake(self.now);
        }
    }

    /// Persists all pending writes in one batch, like the drivers.
    fn execute(&mut self) {
        loop {
            let ready = self.group.ready();
            for (call, reply) in ready.answers {
                if let tiebeam_core::Answer::Raft(reply) = reply {
                    self.replies.insert(call, reply);
                }
            }
            let Some(last) = ready.writes.last() else {
                return;
            };
            self.store.write_all(&ready.writes).unwrap();
            self.group.persisted(self.now, last.write.token);
        }
    }

    pub(crate) fn put(&mut self, key: &str, value: &str) {
        self.put_all([(key.to_owned(), value.to_owned())]);
    }

    pub(crate) fn put_all(&mut self, rows: impl IntoIterator<Item = (String, String)>) {
        let put = |(key, value): (String, String)| Command::Put {
            key: key.into_bytes(),
            value: value.into_bytes().into(),
            expect: Expect::Anything,
        };
        for reply in self.call_all(rows.into_iter().map(put)) {
            assert!(matches!(reply, Answer::Done(_)), "{reply}");
        }
    }

    pub(crate) fn get(&mut self, key: &str) -> Option<String> {
        let (key, read) = (key.into(), Read::Linear);
        match self.call(Command::Get { key, read }) {
            Answer::Value(stored) => stored.map(|stored| text(&stored.value)),
            reply => panic!("{reply}"),
        }
    }

    /// Returns all keys, with a prefix of each value.
    pub(crate) fn keys(&mut self) -> Vec<(String, String)> {
        let list = Command::List {
            prefix: Vec::new(),
            read: Read::Linear,
        };
        let Answer::Values { rows } = self.call(list) else {
            panic!("the list failed");
        };
        rows.iter()
            .map(|(key, stored)| (text(key), text(&stored.value[..5])))
            .collect()
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
