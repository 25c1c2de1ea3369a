%% Another build of Tiebeam, to measure the effect of a change.
-module(bench_before).
-behaviour(adapter).
-export([paths/0, start/0, ready/1, await_down/1, register/2, unregister/2, whereis/1, count/0]).
-export([join/2, memberships/0]).

paths() -> string:lexemes(os:getenv("ELIXIR_PATHS") ++ ":" ++ os:getenv("BEFORE"), ":").
start() -> bench_tiebeam:start().
ready(Peers) -> bench_tiebeam:ready(Peers).
await_down(Node) -> bench_tiebeam:await_down(Node).
register(Name, Pid) -> bench_tiebeam:register(Name, Pid).
unregister(Name, Pid) -> bench_tiebeam:unregister(Name, Pid).
whereis(Name) -> bench_tiebeam:whereis(Name).
count() -> bench_tiebeam:count().
join(Group, Pid) -> bench_tiebeam:join(Group, Pid).
memberships() -> bench_tiebeam:memberships().
