use super::*;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn cast_is_sent_only_where_somebody_will_handle_it() {
    let routes = |owner| [true, false].map(|has_successor| route(owner, has_successor));
    assert_eq!(routes(Owner::Serving), [Route::Send, Route::Send]);
    assert_eq!(routes(Owner::Draining), [Route::Send, Route::Refuse]);
    assert_eq!(routes(Owner::Pending), [Route::Wait, Route::Refuse]);
    assert_eq!(routes(Owner::Down), [Route::Refuse, Route::Refuse]);
}

#[test]
fn fetch_outlasts_its_timeout_only_for_a_backlog() {
    for (exchange, age, total, is_responsive, expected) in [
        (Exchange::More, 0, 60_000, true, Fetch::Ask),
        (Exchange::Asked, 1999, 60_000, true, Fetch::Wait),
        (Exchange::Asked, 2000, 2000, true, Fetch::Done),
        (Exchange::Asked, 0, 0, false, Fetch::Done),
        (Exchange::Last, 49, 1999, true, Fetch::Wait),
        (Exchange::Last, 50, 1999, true, Fetch::Ask),
        (Exchange::Last, 0, 2000, true, Fetch::Done),
        (Exchange::Empty, 0, 0, true, Fetch::Done),
    ] {
        let next = fetch(exchange, ms(age), ms(total), is_responsive);
        assert_eq!(next, expected, "{exchange:?} {age} {total}");
    }
}

#[test]
fn senders_that_never_stop_delay_an_owner_only_briefly() {
    assert!(have_ceased(Duration::MAX, ms(0)));
    assert!(!have_ceased(ms(199), ms(999)));
    assert!(have_ceased(ms(0), ms(1000)));
}

#[test]
fn participant_leaves_casts_behind_only_as_a_last_resort() {
    let exit = |leftover, change: fn(&mut Stopping)| {
        let mut stopping = Stopping {
            leftover,
            has_successor: false,
            has_reclaimed: false,
            waited: ms(60_000),
            is_overdue: false,
        };
        change(&mut stopping);
        stopping.exit()
    };
    assert_eq!(exit(Leftover::Owned, |_| {}), Exit::Wait);
    assert_eq!(
        exit(Leftover::Owned, |it| it.is_overdue = true),
        Exit::Leave
    );
    let ownerless = |change| exit(Leftover::Ownerless, change);
    assert_eq!(ownerless(|it| it.has_successor = true), Exit::Wait);
    assert_eq!(ownerless(|_| {}), Exit::Reclaim);
    assert_eq!(ownerless(|it| it.has_reclaimed = true), Exit::Leave);
    let expected = |change| exit(Leftover::Expected, change);
    assert_eq!(expected(|it| it.has_successor = true), Exit::Leave);
    assert_eq!(expected(|it| it.waited = ms(0)), Exit::Leave);
    assert_eq!(
        expected(|it| (it.has_successor, it.waited) = (true, ms(999))),
        Exit::Wait
    );
}
