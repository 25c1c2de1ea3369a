%% Behaviour for the systems under test on BEAM nodes. Each node's `bench` process serves the
%% harness, spawning a process per request. The Rust node (node.rs) serves the same requests:
%%
%%     leader, active            the leader or active node in this node's view, or nil
%%     write                     ok, once a write is acknowledged
%%     {lead, Node}              ok, once the leader has transferred leadership to Node
%%     {stand_by, Pid}           ok; Pid then receives {active, Node, SystemTimeMicroseconds}
%%                               whenever this node becomes active
%%     step_down                 ok, once the active node has stepped down
%%     {writes, Clients, Time}   writes for Time milliseconds; returns latencies in microseconds
%%     {commands, Clients, Time} the same with state machine commands; `bare_commands` uses a
%%                               machine that rarely takes snapshots
%%
%% Any other reply is a transient error, and the harness retries.
-module(subject).
-export([start/2, session/0, cooldown/0]).

%% Additional code paths for the nodes.
-callback paths() -> [file:filename()].
%% Runs on each voter, including after a restart.
-callback start(#{voters := [node()], disk := file:filename() | memory}) -> ok.
-callback leader() -> node() | nil.
-callback active() -> node() | nil.
-callback write(Key :: binary()) -> ok | {error, term()}.
-callback command(Key :: binary()) -> ok | {error, term()}.
-callback bare_command(Key :: binary()) -> ok | {error, term()}.
-callback lead(node()) -> ok | {error, term()}.
%% The function is called whenever this node becomes active.
-callback stand_by(fun(() -> term())) -> ok.
-callback step_down() -> ok | {error, term()}.

-optional_callbacks([leader/0, write/1, command/1, bare_command/1, lead/1, active/0, stand_by/1, step_down/0]).

%% Session TTL, and cooldown after stepping down, in milliseconds.
session() -> 1000.
cooldown() -> 100.

start(Adapter, Settings) ->
    ok = Adapter:start(Settings),
    true = register(bench, spawn(fun() -> serve(Adapter) end)),
    ok.

serve(Adapter) ->
    receive
        {'$gen_call', From, Request} ->
            spawn(fun() -> gen_server:reply(From, try answer(Adapter, Request) catch _:Reason -> {error, Reason} end) end),
            serve(Adapter)
    end.

answer(Adapter, leader) -> Adapter:leader();
answer(Adapter, active) -> Adapter:active();
answer(Adapter, write) -> Adapter:write(<<"key">>);
answer(Adapter, {lead, Node}) -> Adapter:lead(Node);
answer(Adapter, {stand_by, Pid}) -> Adapter:stand_by(fun() -> Pid ! {active, node(), os:system_time(microsecond)} end);
answer(Adapter, step_down) -> Adapter:step_down();
answer(Adapter, {writes, Clients, Time}) -> repeated(fun Adapter:write/1, Clients, Time);
answer(Adapter, {commands, Clients, Time}) -> repeated(fun Adapter:command/1, Clients, Time);
answer(Adapter, {bare_commands, Clients, Time}) -> repeated(fun Adapter:bare_command/1, Clients, Time).

repeated(Write, Clients, Time) ->
    Until = erlang:monotonic_time(microsecond) + Time * 1000,
    Writers = [
        spawn_monitor(fun() -> exit({wrote, write_until(Write, <<"key ", (integer_to_binary(I))/binary>>, Until, [])}) end)
     || I <- lists:seq(1, Clients)
    ],
    lists:append([receive {'DOWN', Monitor, _, _, {wrote, Times}} -> Times; {'DOWN', Monitor, _, _, Reason} -> exit(Reason) end
                  || {_, Monitor} <- Writers]).

write_until(Write, Key, Until, Times) ->
    Began = erlang:monotonic_time(microsecond),
    case Began < Until of
        true ->
            acknowledged(Write, Key),
            write_until(Write, Key, Until, [erlang:monotonic_time(microsecond) - Began | Times]);
        false ->
            Times
    end.

%% Retries until acknowledged; the harness enforces the timeout.
acknowledged(Write, Key) ->
    case Write(Key) of
        ok -> ok;
        {error, _} -> acknowledged(Write, Key)
    end.
