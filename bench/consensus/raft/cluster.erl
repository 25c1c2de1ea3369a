%% Starts and controls the clusters under test, from a hidden node outside them. Each node runs a
%% `bench` process (subject.erl). A cluster is
%% `#{subject, disk, voters, nodes := #{Name => {Kind, ProcessId}}}`.
-module(cluster).
-export([subjects/0, can/2, started/2, start_cluster/2, start_again/2, stop_all/0, signal/3, names/1, of_kind/2]).
-export([leader_of_kind/2, agreed/2, request/2, repeat/1, writes/2, writes/3, flush_messages/0]).

%% Timeout in milliseconds for everything that does not wait for net ticks.
-define(WAIT_TIMEOUT, 60000).

%% In a subject, `kinds` lists the node kinds, `leads` is the kind that must be the leader when a
%% fault is injected, and `can` lists the supported features.
subjects() ->
    Tiebeam = fun(Name, Kinds, Leads) ->
        #{name => Name, kinds => Kinds, leads => Leads, adapter => bench_tiebeam, can => [lead, activate], disks => [fsync, memory]}
    end,
    Beams = [beam, beam, beam],
    [
        Tiebeam("rust", [rust, rust, rust], rust),
        Tiebeam("beam", Beams, beam),
        Tiebeam("2b1r-beam", [beam, beam, rust], beam),
        Tiebeam("2b1r-rust", [beam, beam, rust], rust),
        Tiebeam("1b2r-beam", [beam, rust, rust], beam),
        Tiebeam("1b2r-rust", [beam, rust, rust], rust)
    ] ++
    [#{name => "ra", kinds => Beams, leads => beam, adapter => bench_ra, can => [lead], disks => [fsync, memory]}
     || os:getenv("RA") =/= false] ++
    [#{name => "global", kinds => Beams, leads => beam, adapter => bench_global, can => [activate], disks => [memory]}].

can(What, #{can := All}) -> lists:member(What, All).

flush_messages() -> receive _ -> flush_messages() after 0 -> ok end.

start_cluster(#{kinds := Kinds} = Subject, Disk) ->
    Number = erlang:unique_integer([positive]),
    Named = [{list_to_atom(lists:flatten(io_lib:format("bench~b-~b@127.0.0.1", [I, Number]))), Kind}
             || {I, Kind} <- lists:zip([1, 2, 3], Kinds)],
    Cluster = #{subject => Subject, disk => Disk, voters => [Name || {Name, _} <- Named]},
    Nodes = maps:from_list([{Name, start_node(Kind, Name, Cluster)} || {Name, Kind} <- Named]),
    Started = Cluster#{nodes => Nodes},
    [stand_by(Name, Started) || {Name, _} <- Named],
    Started.

names(#{voters := Voters}) -> Voters.

of_kind(Kind, #{nodes := Nodes}) -> [Name || {Name, {K, _}} <- lists:sort(maps:to_list(Nodes)), K =:= Kind].

start_again(Name, #{nodes := Nodes} = Cluster) ->
    #{Name := {Kind, _}} = Nodes,
    After = Cluster#{nodes := Nodes#{Name := start_node(Kind, Name, Cluster)}},
    stand_by(Name, After),
    After.

stand_by(Name, #{subject := Subject}) ->
    can(activate, Subject) andalso repeat(fun() -> request(Name, {stand_by, self()}) end).

start_node(rust, Name, #{voters := Voters} = Cluster) ->
    Arguments = [atom_to_list(Name), atom_to_list(erlang:get_cookie()), lists:join(",", [atom_to_list(V) || V <- Voters]),
        case disk(Name, Cluster) of memory -> "memory"; Directory -> Directory end],
    Port = open_port({spawn_executable, os:getenv("RUST_NODE")}, [{args, Arguments}, {line, 200}, exit_status]),
    receive
        {Port, {data, {eol, "ready"}}} -> ok;
        {Port, Other} -> exit({Name, is_not_ready, Other})
    after ?WAIT_TIMEOUT -> exit({Name, is_not_ready})
    end,
    {os_pid, ProcessId} = erlang:port_info(Port, os_pid),
    started({rust, ProcessId}, fun() -> port_close(Port) end);
start_node(beam, Name, #{subject := #{adapter := Adapter}, voters := Voters} = Cluster) ->
    [Short, Host] = string:lexemes(atom_to_list(Name), "@"),
    Paths = [filename:dirname(code:which(?MODULE)) | Adapter:paths()],
    Arguments = lists:append([["-pa", Path] || Path <- Paths]) ++
        ["-setcookie", atom_to_list(erlang:get_cookie()), "-kernel", "inet_dist_use_interface", "{127,0,0,1}",
         "-kernel", "logger_level", "emergency", "+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none"],
    {ok, Peer, Name} = peer:start(#{name => list_to_atom(Short), host => Host, longnames => true, connection => standard_io,
        args => Arguments, wait_boot => ?WAIT_TIMEOUT}),
    ok = peer:call(Peer, subject, start, [Adapter, #{voters => Voters, disk => disk(Name, Cluster)}], ?WAIT_TIMEOUT),
    ProcessId = peer:call(Peer, os, getpid, []),
    %% A frozen node would not stop gracefully.
    started({beam, list_to_integer(ProcessId)}, fun() -> os:cmd("kill -KILL " ++ ProcessId) end).

%% Stop functions are stored outside the cluster map, so that all nodes stop even after a failure.
started(Node, Stop) ->
    put(started, [Stop | case get(started) of undefined -> []; All -> All end]),
    Node.

stop_all() ->
    %% Some are already dead.
    [catch Stop() || Stop <- case erase(started) of undefined -> []; All -> All end],
    flush_messages().

disk(_, #{disk := memory}) -> memory;
disk(Name, #{disk := fsync}) -> filename:join(os:getenv("BENCH_DIR"), atom_to_list(Name)).

signal(What, Name, #{nodes := Nodes}) ->
    #{Name := {_, ProcessId}} = Nodes,
    Signal = case What of kill -> "KILL"; freeze -> "STOP"; continue -> "CONT" end,
    [] = os:cmd(lists:flatten(io_lib:format("kill -~s ~b", [Signal, ProcessId]))),
    ok.

%% Requests to nodes.

leader_of_kind(Kind, Cluster) ->
    Leader = agreed(leader, Cluster),
    [Wanted | _] = All = of_kind(Kind, Cluster),
    case lists:member(Leader, All) of
        true -> Leader;
        false -> _refused = request(Leader, {lead, Wanted}), leader_of_kind(Kind, Cluster)
    end.

%% Returns writes per second and each write's latency. The clients run on the leader.
writes(Cluster, Clients) -> writes(Cluster, writes, Clients).

%% The same with `commands` of a state machine.
writes(#{subject := #{leads := Leads}} = Cluster, What, Clients) ->
    Time = figures:setting("MILLISECONDS", 2000),
    Leader = leader_of_kind(Leads, Cluster),
    Times = gen_server:call({bench, Leader}, {What, Clients, Time}, ?WAIT_TIMEOUT),
    {length(Times) * 1000 / Time, Times}.

%% Waits until all nodes give the same reply, and returns it.
agreed(What, Cluster) ->
    Names = names(Cluster),
    until(fun() ->
        case lists:usort([request(Name, What) || Name <- Names]) of
            [One] -> lists:member(One, Names) andalso {done, One};
            _ -> false
        end
    end, ?WAIT_TIMEOUT).

repeat(Attempt) -> until(fun() -> Attempt() =:= ok andalso {done, ok} end, ?WAIT_TIMEOUT).

until(Try, Milliseconds) -> until_(Try, erlang:monotonic_time(millisecond) + Milliseconds).
until_(Try, Deadline) ->
    case Try() of
        {done, Result} -> Result;
        false ->
            erlang:monotonic_time(millisecond) < Deadline orelse exit({too_long, ?WAIT_TIMEOUT}),
            timer:sleep(1),
            until_(Try, Deadline)
    end.

request(Node, Request) ->
    try gen_server:call({bench, Node}, Request, 10000) catch exit:Reason -> {error, Reason} end.
