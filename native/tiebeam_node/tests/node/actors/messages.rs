//! Versioned messages across releases, batches, and call wrappers.

use tiebeam_node::{
    ActorRef, BreakerError, BreakerSettings, BreakerState, CallError, ChildSpec, CircuitBreaker,
    DecodeError, Failure, Message, MessageVersion, Migration, ReceiveError, RetryPolicy, SendError,
    Strategy, Supervisor, Versioned, from_term, to_term,
};

use super::*;

/// An order in release 2 of a shop application.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq)]
struct Order {
    item: String,
    count: u32,
}

impl Message for Order {
    const TAG: &'static str = "shop.order";
    const VERSION: u32 = 2;
    const MIGRATIONS: &'static [Migration] = &[Migration {
        from: 1,
        with: |item| {
            let item = from_term(&item)?;
            to_term(&Order { item, count: 1 })
        },
    }];
}

/// An order in release 1.
#[derive(Serialize, Deserialize, Debug)]
struct OldOrder(String);

impl Message for OldOrder {
    const TAG: &'static str = "shop.order";
    const VERSION: u32 = 1;
}

/// An order in release 3.
#[derive(Serialize, Deserialize, Debug)]
struct NewOrder {
    items: Vec<String>,
}

impl Message for NewOrder {
    const TAG: &'static str = "shop.order";
    const VERSION: u32 = 3;
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Receipt {
    total: u32,
}

impl Message for Receipt {
    const TAG: &'static str = "shop.receipt";
    const VERSION: u32 = 1;
}

/// A server that runs release 2.
#[derive(Default)]
struct Shop {
    total: u32,
    /// Number of casts that failed to decode.
    unread: usize,
}

impl GenServer for Shop {
    type Call = Versioned<Order>;
    type Cast = Versioned<Order>;
    type Reply = Versioned<Receipt>;

    async fn handle_call(
        &mut self,
        Versioned(order): Versioned<Order>,
        _: &ReplyTo,
        _: &Process,
    ) -> Answer<Versioned<Receipt>> {
        self.total += order.count;
        Answer::Reply(Versioned(Receipt { total: self.total }))
    }

    async fn handle_cast(&mut self, Versioned(order): Versioned<Order>, _: &Process) -> Flow {
        self.total += order.count;
        Flow::Continue
    }

    async fn handle_info(&mut self, signal: Signal, _: &Process) -> Flow {
        if let Signal::Cast(_) = signal {
            self.unread += 1;
        }
        Flow::Continue
    }

    fn state(&self) -> Term {
        Term::tuple([Term::from(self.total), Term::from(self.unread as u64)])
    }
}

fn version(tag: &str, version: u32) -> MessageVersion {
    MessageVersion {
        tag: tag.to_owned(),
        version,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mixed_versions_migrate_or_report_mismatch() {
    let shop = start_node("shop", &[]).await;
    let client = start_node("client", &[&shop]).await;
    let pid = shop.start_server("shop", Shop::default()).await.unwrap();
    let to = ("shop", "shop@127.0.0.1");

    let order = Order {
        item: "tea".to_owned(),
        count: 5,
    };
    let same: ActorRef<Versioned<Order>> = client.actor(to);
    let Versioned(receipt) = same
        .call::<Versioned<Receipt>>(&Versioned(order.clone()), DEADLINE)
        .await
        .unwrap();
    assert_eq!(receipt, Receipt { total: 5 });

    let old: ActorRef<Versioned<OldOrder>> = same.of();
    let Versioned(receipt) = old
        .call::<Versioned<Receipt>>(&Versioned(OldOrder("tea".to_owned())), DEADLINE)
        .await
        .unwrap();
    assert_eq!(receipt, Receipt { total: 6 }, "one of release 1 is lifted");

    let new: ActorRef<Versioned<NewOrder>> = same.of();
    let newer = Versioned(NewOrder {
        items: vec!["tea".to_owned()],
    });
    let refused = new.call::<Versioned<Receipt>>(&newer, DEADLINE).await;
    let Err(error @ CallError::Version(_)) = refused else {
        panic!("{refused:?}");
    };
    assert_eq!(
        error.to_string(),
        "the server rejected the request: expected shop.order version 2, got shop.order version 3"
    );
    assert!(!error.is_retryable() && !error.is_outage());

    // A request without an envelope is a version error, even if the caller accepts any term.
    let plain = client.call::<_, Term>(to, &order, DEADLINE).await;
    let Err(CallError::Version(mismatch)) = plain else {
        panic!("{plain:?}");
    };
    assert_eq!(mismatch.expected, version("shop.order", 2));
    assert_eq!(mismatch.got, None);
    let raw = client.call_term(to, term("order"), DEADLINE).await;
    assert!(matches!(raw, Err(CallError::Version(_))), "{raw:?}");

    // The reply has an unexpected tag.
    let reply = same
        .call::<Versioned<Order>>(&Versioned(order), DEADLINE)
        .await;
    let Err(CallError::Reply { reason, .. }) = reply else {
        panic!("{reply:?}");
    };
    let expected = "expected shop.order version 2, got shop.receipt version 1";
    assert_eq!(reason, expected);

    // A cast has no caller to notify, so the server receives the undecoded message.
    new.cast(&newer).unwrap();
    old.cast(&Versioned(OldOrder("tea".to_owned()))).unwrap();
    let mut caller = client.spawn_anonymous().unwrap();
    let tag = client.make_reference();
    let from = Term::tuple([Term::from(caller.pid()), Term::from(&tag)]);
    let request = Term::tuple([Term::atom("system"), from, Term::atom("get_state")]);
    caller.send(&pid, request).unwrap();
    let (_, reply): (Term, Term) = caller.receive(DEADLINE).await.unwrap();
    // 5, 1 and 5 from calls (including the one with the mismatched reply), and 1 from a cast.
    assert_eq!(reply, term("{12, 1}"));
    assert!(shop.is_process_alive(&pid));
    client.stop().await;
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn receive_decodes_expected_type() {
    let node = start_node("receiver", &[]).await;
    let mut process = node.spawn("receiver").unwrap();
    let short_timeout = Duration::from_millis(20);
    let nothing = process.receive::<i64>(short_timeout).await;
    assert!(matches!(nothing, Err(ReceiveError::Timeout(after)) if after == short_timeout));

    let actor: ActorRef<i64> = node.actor("receiver");
    actor.send(&7).unwrap();
    assert_eq!(process.receive::<i64>(DEADLINE).await.unwrap(), 7);

    node.send("receiver", Term::atom("seven")).unwrap();
    let error = process.receive::<i64>(DEADLINE).await;
    let Err(ReceiveError::Misfit { message, misfit }) = error else {
        panic!("{error:?}");
    };
    assert!(message.is_atom("seven") && matches!(misfit, DecodeError::Type(_)));

    actor.cast(&7).unwrap();
    let other = process.receive::<i64>(DEADLINE).await;
    assert!(matches!(other, Err(ReceiveError::Other(Signal::Cast(_)))));

    node.send_exit(process.pid(), Term::atom("kill"));
    let exited = process.receive::<i64>(DEADLINE).await;
    assert!(matches!(exited, Err(ReceiveError::Ended)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_reports_unsent_messages() {
    let node = start_node("batch", &[]).await;
    let mut process = node.spawn("numbers").unwrap();
    let actor: ActorRef<f64> = node.actor("numbers");
    // NaN cannot be encoded as a term.
    let report = actor.send_all(&[1.0, f64::NAN, 2.0]).unwrap_err();
    assert_eq!(report.sent, 2);
    let [(1, SendError::Encode(_))] = report.failed.as_slice() else {
        panic!("{report:?}");
    };
    for number in [1.0, 2.0] {
        assert_eq!(process.receive::<f64>(DEADLINE).await.unwrap(), number);
    }
    drop(process);
    let report = actor.cast_all(&[1.0, 2.0]).unwrap_err();
    assert_eq!(report.sent, 0);
    assert_eq!(report.failed.len(), 2);
    node.stop().await;
}

/// Calls to an unregistered name open the breaker. Once the name is registered, one call closes it.
#[tokio::test]
async fn breaker_guards_named_calls() {
    let node = start_node("breaker", &[]).await;
    let breaker = CircuitBreaker::new(BreakerSettings {
        failures: 3,
        pause: DEADLINE,
        trials: 1,
    });
    let actor: ActorRef<Request> = node.actor("counter");
    let add = || breaker.call(|| actor.call::<i64>(&Request::Add(1), DEADLINE));
    for _ in 0..3 {
        let failed = add().await;
        assert!(matches!(
            failed,
            Err(BreakerError::Failed(CallError::NoProcess))
        ));
    }
    assert!(matches!(add().await, Err(BreakerError::Open { .. })));

    let child = ChildSpec::server("counter", Counter::default).named("counter");
    let supervisor = Supervisor::new(Strategy::OneForOne).child(child);
    supervisor.start(&node).await.unwrap();
    let retry = RetryPolicy::aggressive();
    // The cooldown passes after the first attempt.
    let attempt = || async {
        let result = add().await;
        tokio::time::pause();
        tokio::time::advance(DEADLINE).await;
        tokio::time::resume();
        result
    };
    let sum = retry.run_while(|error| matches!(error, BreakerError::Open { .. }), attempt);
    assert_eq!(sum.await.unwrap(), 1);
    assert_eq!(breaker.state(), BreakerState::Closed);
    node.stop().await;
}
