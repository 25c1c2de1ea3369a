%% Tiebeam.Leader, Tiebeam.KV, Tiebeam.StateMachine and Tiebeam.Singleton, with default options
%% except for the session TTL.
-module(bench_tiebeam).
-behaviour(subject).
-export([paths/0, start/1, leader/0, active/0, write/1, command/1, bare_command/1, lead/1, stand_by/1, step_down/0]).
%% Callbacks of a key-value state machine.
-export([init/1, handle_command/2, snapshot/1, restore/1]).

-define(CLUSTER, 'Elixir.Bench.Cluster').
-define(LEADER, 'Elixir.Tiebeam.Leader').
-define(STATE_MACHINE, 'Elixir.Tiebeam.StateMachine').
-define(SINGLETON, 'Elixir.Tiebeam.Singleton').

paths() -> string:lexemes(os:getenv("TIEBEAM_PATHS"), ":").

start(#{voters := Voters, disk := Disk}) ->
    {ok, _} = application:ensure_all_started(tiebeam),
    Child = 'Elixir.Tiebeam':child_spec([
        {name, ?CLUSTER}, {join, Voters}, {voters, Voters}, {session_ttl, subject:session()},
        {data_dir, case Disk of memory -> memory; _ -> unicode:characters_to_binary(Disk) end}
    ]),
    {ok, _} = supervisor:start_child(kernel_safe_sup, Child),
    machine(?MODULE, [{name, <<"bench">>}]),
    machine(bench_bare, [{name, <<"bare">>}, {snapshot_every, 1000000}]).

machine(Process, Options) ->
    Start = {?STATE_MACHINE, start_link, [?MODULE, [{cluster, ?CLUSTER}, {process, Process} | Options]]},
    {ok, _} = supervisor:start_child(kernel_safe_sup, #{id => Process, start => Start}),
    ok.

leader() ->
    case ?LEADER:leader(?CLUSTER) of
        {ok, Node, _Term} -> Node;
        none -> nil
    end.

active() ->
    case ?SINGLETON:whereis(?CLUSTER, <<"bench">>) of
        {Node, _Token} -> Node;
        nil -> nil
    end.

write(Key) ->
    case 'Elixir.Tiebeam.KV':put(?CLUSTER, Key, <<"sixteen letters!">>) of
        {ok, _Revision} -> ok;
        Error -> Error
    end.

command(Key) -> command(?MODULE, Key).

%% This machine rarely takes snapshots, which isolates the overhead of its process.
bare_command(Key) -> command(bench_bare, Key).

command(Machine, Key) ->
    case ?STATE_MACHINE:command(Machine, {put, Key, <<"sixteen letters!">>}) of
        {ok, ok} -> ok;
        Error -> Error
    end.

init(_) -> {ok, #{}}.
handle_command({put, Key, Value}, State) -> {reply, ok, State#{Key => Value}}.
snapshot(State) -> State.
restore(State) -> State.

lead(Node) ->
    case ?LEADER:step_down(?CLUSTER, Node) of
        {ok, _Term} -> ok;
        Error -> Error
    end.

stand_by(Told) ->
    Child = ?SINGLETON:child_spec([
        {cluster, ?CLUSTER}, {name, <<"bench">>}, {cooldown, subject:cooldown()}, {on_active, fun(_Token) -> Told() end}
    ]),
    {ok, _} = supervisor:start_child(kernel_safe_sup, Child),
    ok.

step_down() -> ?SINGLETON:step_down(?CLUSTER, <<"bench">>).
