%% Runs the same workload on several registries, in interleaved rounds on fresh nodes, and prints
%% medians and ratios.
%%
%% The nodes are controlled over stdin (OTP's peer), so this VM is outside their clusters.
-module(harness).
-export([main/0]).

-define(CALLERS, 16).
-define(GLOBAL_NAMES, 1000).
-define(GROUP_SIZE, 100).
%% A caller that sleeps between names registers about 500 a second.
-define(SLOW_NAMES, 500).

main() ->
    Rounds = integer("ROUNDS", 3),
    Others = [{bench_syn, "SYN"}, {bench_group, "GROUP"}, {bench_horde, "HORDE"}, {bench_before, "BEFORE"}],
    Adapters = [bench_tiebeam | [Adapter || {Adapter, Variable} <- Others, os:getenv(Variable) =/= false]] ++
        [bench_pg, bench_global],
    [{module, _} = code:ensure_loaded(Adapter) || Adapter <- [bench_floor | Adapters]],
    Sizes = [list_to_integer(Size) || Size <- string:lexemes(os:getenv("SIZES", "10000,100000"), ",")],
    Parts = string:lexemes(os:getenv("PARTS", "names,costs,latency,down,join"), ","),
    [io:format("skipping ~s: set ~s to its ebin directories~n", [atom_to_list(Adapter) -- "bench_", Variable])
     || {Adapter, Variable} <- Others, os:getenv(Variable) =:= false],
    lists:member("names", Parts) andalso [names(Adapters ++ [bench_floor], Size, Rounds) || Size <- Sizes],
    lists:member("costs", Parts) andalso
        [costs([A || A <- Adapters, erlang:function_exported(A, join, 2)], Size, Rounds) || Size <- Sizes],
    lists:member("latency", Parts) andalso latency(Adapters ++ [bench_floor], Rounds),
    lists:member("down", Parts) andalso down(Adapters -- [bench_global], 10000, Rounds),
    lists:member("join", Parts) andalso join(Adapters -- [bench_global], lists:max(Sizes), Rounds),
    halt(0).

integer(Name, Default) ->
    list_to_integer(os:getenv(Name, integer_to_list(Default))).

%% Bulk registration on one node of three.
names(Adapters, Names, Rounds) ->
    Runs = rounds(Adapters, Rounds, fun(Adapter) ->
        %% global takes at least a millisecond per name.
        Size = case Adapter of bench_global -> min(Names, ?GLOBAL_NAMES); _ -> Names end,
        [A, B, _] = Nodes = cluster(3, Adapter),
        [Before, Tables] = [call(B, workload, memory, [Kind]) || Kind <- [rss, ets]],
        call(A, workload, spawn_processes, [Size]),
        [ok = call(Node, workload, start_waiting, [Adapter, Size, 300000]) || Node <- Nodes],
        Busy = cpu_time(Nodes),
        {Began, Took} = call(A, workload, register_all, [Adapter, bulk, 1, Size, ?CALLERS]),
        Seen = lists:max([wait(Node, waited, at) || Node <- Nodes]) - Began,
        Cpu = (cpu_time(Nodes) - Busy) / Size,
        Memory = (call(B, workload, memory, [rss]) - Before) / Size,
        Rows = (call(B, workload, memory, [ets]) - Tables) / Size,
        Look = call(B, workload, lookups, [Adapter, whereis, bulk, Size, 20]),
        Bare = case erlang:function_exported(Adapter, bare, 1) of
            true -> [{bare, call(B, workload, lookups, [Adapter, bare, bulk, Size, 20])}];
            false -> []
        end,
        Again = [{bare_ratio, Look / Nanoseconds} || {bare, Nanoseconds} <- Bare],
        stop(Nodes),
        [{registrations, Size * 1000000 / Took}, {visible, Seen / 1000}, {lookup, Look}, {cpu, Cpu}, {memory, Memory},
         {rows, Rows}] ++ Bare ++ Again
    end),
    io:format("~n== ~b names (~b for global), 3 nodes, ~b callers on one~n", [Names, min(Names, ?GLOBAL_NAMES), ?CALLERS]),
    table(Adapters, Runs, [{registrations, "registrations/s"}, {visible, "visible on all, ms"}, {lookup, "lookup on a peer, ns"},
        {bare, "bare ets:lookup, ns"}, {bare_ratio, "lookup / bare"}, {cpu, "total CPU time per name, us"},
        {memory, "bytes per name on a peer"}, {rows, "of which in ETS"}]),
    ratio(Runs, registrations, bench_syn),
    ratio(Runs, registrations, bench_before),
    ratio(Runs, registrations, bench_global),
    ratio(Runs, visible, bench_syn),
    ratio(Runs, cpu, bench_syn),
    ratio(Runs, memory, bench_syn).

%% The CPU time of each kind of change, from the first call until all nodes show the last one.
costs(Adapters, Size, Rounds) ->
    Slow = min(Size, ?SLOW_NAMES),
    Steps = [
        {register, "register", {register, ?CALLERS}, count, Size, Size},
        {exit, "a holder exits", {exit, 1}, count, Size, 0},
        {join, "join", {{join, max(Size div ?GROUP_SIZE, 1)}, ?CALLERS}, memberships, Size, Size},
        {leave, "a member exits", {exit, 1}, memberships, Size, 0},
        {register_one, "register, one caller", {register, 1}, count, Size, Size},
        {none, none, {exit, 1}, count, Size, 0},
        {join_one, "join, one caller", {{join, max(Size div ?GROUP_SIZE, 1)}, 1}, memberships, Size, Size},
        {none, none, {exit, 1}, memberships, Size, 0},
        {slow, "register, a millisecond apart", {slow, 1}, count, Slow, Slow}
    ],
    Runs = rounds(Adapters, Rounds, fun(Adapter) ->
        [A | _] = Nodes = cluster(3, Adapter),
        Figures = [begin
            Operation =:= exit orelse call(A, workload, spawn_processes, [Count]),
            Busy = cpu_time(Nodes),
            call(A, workload, change_all, [Adapter, Operation, Count, Callers]),
            [call(Node, workload, await_total, [Adapter, Counter, Total]) || Node <- Nodes],
            {Figure, (cpu_time(Nodes) - Busy) / Count}
        end || {Figure, _Text, {Operation, Callers}, Counter, Count, Total} <- Steps],
        stop(Nodes),
        Figures
    end),
    io:format("~n== CPU time on 3 nodes in us, ~b names or members, ~b callers on one~n", [Size, ?CALLERS]),
    Rows = [{Figure, Text} || {Figure, Text, _, _, _, _} <- Steps, Figure =/= none],
    table(Adapters, Runs, Rows),
    [ratio(Runs, Figure, Other) || Other <- [bench_syn, bench_before], {Figure, _Text} <- Rows].

%% Returns the nodes' total CPU time in microseconds, which depends little on background load.
%% It includes system time only on Linux.
cpu_time(Nodes) -> lists:sum([node_cpu_time(Node) || Node <- Nodes]).

node_cpu_time(Node) ->
    case filelib:wildcard("/proc/" ++ call(Node, os, getpid, []) ++ "/task/*/schedstat") of
        [] -> element(1, call(Node, erlang, statistics, [runtime])) * 1000;
        Files -> lists:sum([element(1, string:to_integer(Text)) || File <- Files, {ok, Text} <- [file:read_file(File)]]) / 1000
    end.

%% Latency from the call until other nodes see the name. Each polling node occupies a core, so only
%% one polls on two cores. Otherwise the registering node would starve, and p99 would measure the
%% kernel's time slice.
latency(Adapters, Rounds) ->
    Count = 1000,
    Pollers = case erlang:system_info(schedulers_online) > 2 of true -> 2; false -> 1 end,
    Runs = rounds(Adapters, Rounds, fun(Adapter) ->
        [{_, NodeA} = A | Others] = Nodes = cluster(3, Adapter),
        Polling = lists:nthtail(2 - Pollers, Others),
        call(A, workload, spawn_processes, [Count]),
        [polling = call(Node, workload, poll, [Adapter, Count, NodeA, []]) || Node <- Polling],
        Times = call(A, workload, latencies, [Adapter, Count, [Name || {_, Name} <- Polling]]),
        Seen = [poll(fun() -> call(Node, workload, polled, []) end) || Node <- Polling],
        stop(Nodes),
        Calls = [Replied - Began || {Began, Replied} <- Times],
        SeenByAll = lists:foldl(fun(One, Latest) -> lists:zipwith(fun erlang:max/2, One, Latest) end, hd(Seen), tl(Seen)),
        Visible = [At - Began || {{Began, _}, At} <- lists:zip(Times, SeenByAll)],
        [{call, at(Calls, 50) / 1000}, {call99, at(Calls, 99) / 1000},
         {seen, at(Visible, 50) / 1000}, {seen99, at(Visible, 99) / 1000}]
    end),
    io:format("~n== ~b sequential registrations, polled on ~b of the other nodes~n", [Count, Pollers]),
    table(Adapters, Runs, [{call, "call, median ms"}, {call99, "call, p99 ms"},
        {seen, "visible on peers, median ms"}, {seen99, "visible on peers, p99 ms"}]),
    ratio(Runs, seen99, bench_syn).

%% A node with names exits. Cleanup time is zero if a registry removes the names in the same step
%% that declares the node down.
down(Adapters, Size, Rounds) ->
    Runs = rounds(Adapters, Rounds, fun(Adapter) ->
        [A, B, {PeerC, NodeC} = C] = cluster(3, Adapter),
        call(C, workload, spawn_processes, [Size]),
        call(C, workload, register_all, [Adapter, gone, 1, Size, ?CALLERS]),
        [call(Node, workload, wait_for, [Adapter, Size, 180000]) || Node <- [A, B]],
        [ok = call(Node, workload, watch_down, [Adapter, NodeC, 0]) || Node <- [A, B]],
        unlink(PeerC),
        Began = os:system_time(microsecond),
        catch call(C, workload, halt_soon, []),
        Times = [poll(fun() -> call(Node, workload, down, []) end) || Node <- [A, B]],
        stop([A, B]),
        [{known, lists:max([Known - Began || {down, Known, _} <- Times]) / 1000},
         {clean, lists:max([Clean - Known || {down, Known, Clean} <- Times]) / 1000}]
    end),
    io:format("~n== a node with ~b names exits~n", [Size]),
    table(Adapters, Runs, [{known, "failure detection, ms"}, {clean, "name cleanup, ms"}]).

%% A fourth node joins three that have names, while one of them registers.
join(Adapters, Size, Rounds) ->
    Share = Size div 3,
    Runs = rounds(Adapters, Rounds, fun(Adapter) ->
        [{_, NodeA} = A | _] = Nodes = cluster(3, Adapter),
        [call(Node, workload, spawn_processes, [Share]) || Node <- Nodes],
        [call(Node, workload, register_all, [Adapter, list_to_atom("s" ++ integer_to_list(I)), 1, Share, ?CALLERS])
         || {I, Node} <- lists:zip([1, 2, 3], Nodes)],
        [call(Node, workload, wait_for, [Adapter, 3 * Share, 300000]) || Node <- Nodes],
        D = start_node(4, Adapter),
        ok = call(D, Adapter, start, []),
        ok = call(A, workload, stall_start, [Adapter]),
        timer:sleep(300),
        Began = os:system_time(microsecond),
        true = call(D, net_kernel, connect_node, [NodeA]),
        Took = poll_count(D, Adapter, 3 * Share) - Began,
        Stall = call(A, workload, stall_stop, []),
        stop([D | Nodes]),
        [{join, Took / 1000}, {stall, Stall / 1000}]
    end),
    io:format("~n== a fourth node joins ~b names~n", [3 * Share]),
    table(Adapters, Runs, [{join, "all names visible on it, ms"}, {stall, "longest registration meanwhile, ms"}]),
    ratio(Runs, join, bench_syn).

%% The count can briefly overshoot, because another process registers continuously.
poll_count(Node, Adapter, Count) ->
    case call(Node, Adapter, count, []) >= Count of
        true -> os:system_time(microsecond);
        false -> timer:sleep(1), poll_count(Node, Adapter, Count)
    end.

%% Nodes.

cluster(Count, Adapter) ->
    Nodes = [{_, First} | Others] = [start_node(I, Adapter) || I <- lists:seq(1, Count)],
    [ok = call(Node, Adapter, start, []) || Node <- Nodes],
    [true = call(Node, net_kernel, connect_node, [First]) || Node <- Others],
    Names = [Name || {_, Name} <- Nodes],
    poll(fun() -> lists:all(fun({_, Name} = Node) -> Names -- [Name | call(Node, erlang, nodes, [])] =:= [] end, Nodes) orelse none end),
    poll(fun() -> lists:all(fun({_, Name} = Node) -> call(Node, Adapter, ready, [Names -- [Name]]) end, Nodes) orelse none end),
    Nodes.

start_node(I, Adapter) ->
    Paths = [filename:dirname(code:which(?MODULE)) | Adapter:paths()],
    Arguments = lists:append([["-pa", Path] || Path <- Paths]) ++
        ["-setcookie", "bench", "-kernel", "inet_dist_use_interface", "{127,0,0,1}", "-kernel", "logger_level", "emergency",
         "+P", "2000000", "+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none"],
    Name = "bench" ++ integer_to_list(I) ++ "_" ++ os:getpid(),
    {ok, Peer, Node} = peer:start_link(#{name => Name, host => "127.0.0.1", longnames => true,
        connection => standard_io, args => Arguments, wait_boot => 60000}),
    {Peer, Node}.

call({Peer, _}, Module, Function, Arguments) -> peer:call(Peer, Module, Function, Arguments, 600000).

stop(Nodes) -> [catch peer:stop(Peer) || {Peer, _} <- Nodes].

wait(Node, Function, Tag) -> {Tag, Value} = poll(fun() -> call(Node, workload, Function, []) end), Value.

poll(Read) ->
    case Read() of
        none -> timer:sleep(5), poll(Read);
        Value -> Value
    end.

%% Results.

rounds(Adapters, Rounds, Run) ->
    [{Adapter, Run(Adapter)} || Round <- lists:seq(1, Rounds), Adapter <- order(Adapters, Round)].

%% A run may be affected by the previous one, so the order alternates.
order(Adapters, Round) when Round rem 2 =:= 0 -> lists:reverse(Adapters);
order(Adapters, _Round) -> Adapters.

median(Runs, Adapter, Figure) ->
    case lists:sort([Value || {A, Figures} <- Runs, A =:= Adapter, {F, Value} <- Figures, F =:= Figure]) of
        [] -> none;
        Sorted -> lists:nth((length(Sorted) + 1) div 2, Sorted)
    end.

at(Values, Percent) ->
    Sorted = lists:sort(Values),
    lists:nth(max(1, ceil(length(Sorted) * Percent / 100)), Sorted).

table(Adapters, Runs, Figures) ->
    io:format("~-38s~s~n", ["", [io_lib:format("~12s", [atom_to_list(A) -- "bench_"]) || A <- Adapters]]),
    [io:format("~-38s~s~n", [Text, [cell(median(Runs, A, Figure)) || A <- Adapters]]) || {Figure, Text} <- Figures],
    ok.

cell(none) -> io_lib:format("~12s", ["-"]);
cell(Value) when Value >= 100 -> io_lib:format("~12b", [round(Value)]);
cell(Value) -> io_lib:format("~12.2f", [float(Value)]).

%% The host's speed drifts, so each ratio is taken within one round.
ratio(Runs, Figure, Other) ->
    [Ours, Theirs] = [[proplists:get_value(Figure, Figures) || {A, Figures} <- Runs, A =:= Adapter]
                      || Adapter <- [bench_tiebeam, Other]],
    case [X / Y || Theirs =/= [], {X, Y} <- lists:zip(Ours, Theirs), Y > 0] of
        [] -> ok;
        Ratios -> io:format("~s / ~s's: ~.2f~n", [Figure, atom_to_list(Other) -- "bench_", at(Ratios, 50)])
    end.
