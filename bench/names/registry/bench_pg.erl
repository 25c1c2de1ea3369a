%% OTP's pg, with one member per group. It does less workload, because it does not enforce uniqueness.
-module(bench_pg).
-behaviour(adapter).
-export([paths/0, start/0, ready/1, await_down/1, register/2, unregister/2, whereis/1, count/0]).
-export([join/2, memberships/0]).

paths() -> [].
start() -> {ok, _} = pg:start(bench), ok.
ready(Peers) ->
    %% The peers that this scope has synced with.
    Remote = element(4, sys:get_state(bench)),
    Peers -- [node(Pid) || Pid <- maps:keys(Remote)] =:= [].
await_down(Node) ->
    monitor_node(Node, true),
    receive {nodedown, Node} -> ok end.
register(Name, Pid) -> pg:join(bench, Name, Pid).
unregister(Name, Pid) -> pg:leave(bench, Name, Pid).
whereis(Name) ->
    case pg:get_members(bench, Name) of
        [Pid | _] -> Pid;
        [] -> undefined
    end.
count() -> ets:info(bench, size).
join(Group, Pid) -> pg:join(bench, Group, Pid).
memberships() -> lists:sum(ets:select(bench, [{{'_', '$1', '_'}, [], [{length, '$1'}]}])).
