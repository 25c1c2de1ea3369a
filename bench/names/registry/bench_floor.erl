%% The minimum work for a replicated registry: a row on each node, a monitor, and batched
%% replication. It ignores conflicts, message loss and process exits, so its results bound what a
%% real registry can achieve on this machine.
-module(bench_floor).
-behaviour(adapter).
-export([paths/0, start/0, ready/1, await_down/1, register/2, unregister/2, whereis/1, count/0]).

%% Maximum rows per replication message.
-define(BATCH, 256).

paths() -> [].
start() ->
    Caller = self(),
    Server = spawn(fun() ->
        ets:new(?MODULE, [named_table, public, {read_concurrency, true}, {write_concurrency, true}]),
        erlang:register(?MODULE, self()),
        %% As in Tiebeam's server: otherwise the callers would finish early and leave a backlog.
        process_flag(priority, high),
        Caller ! {self(), started},
        serve()
    end),
    receive {Server, started} -> ok end.
ready(Peers) -> Peers -- nodes() =:= [].
await_down(Node) ->
    monitor_node(Node, true),
    receive {nodedown, Node} -> ok end.
register(Name, Pid) ->
    case ets:insert_new(?MODULE, {Name, Pid}) of
        true -> ?MODULE ! {own, {Name, Pid}}, ok;
        false -> {error, taken}
    end.
unregister(_Name, _Pid) -> {error, enotsup}.
whereis(Name) ->
    case ets:lookup(?MODULE, Name) of
        [{_, Pid}] -> Pid;
        [] -> undefined
    end.
count() -> ets:info(?MODULE, size).

serve() ->
    receive
        {own, Row} ->
            Rows = batch([Row], ?BATCH - 1),
            [monitor(process, Pid) || {_, Pid} <- Rows],
            [{?MODULE, Node} ! {rows, Rows} || Node <- nodes()];
        {rows, Rows} ->
            ets:insert(?MODULE, Rows)
    end,
    serve().

batch(Rows, 0) -> Rows;
batch(Rows, Left) ->
    receive {own, Row} -> batch([Row | Rows], Left - 1) after 0 -> Rows end.
