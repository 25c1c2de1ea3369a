%% Workloads that run on the nodes. The harness calls them over stdin, from outside the cluster.
-module(workload).
-export([spawn_processes/1, in/2, register_all/5, wait_for/3, start_waiting/3, waited/0, lookups/5, memory/1]).
-export([change_all/4, await_total/3]).
-export([latencies/3, poll/4, polled/0, stall_start/1, stall_stop/0, watch_down/3, down/0, halt_soon/0]).

name(Prefix, I) -> <<(atom_to_binary(Prefix))/binary, $-, (integer_to_binary(I))/binary>>.

now_us() -> os:system_time(microsecond).

%% Spawns the processes to register. They run until the node stops.
spawn_processes(Count) ->
    Pids = list_to_tuple([spawn(fun hold/0) || _ <- lists:seq(1, Count)]),
    persistent_term:put({workload, pids}, Pids).

hold() ->
    receive
        {do, From, Reference, Work} -> From ! {Reference, Work()}, hold();
        stop -> ok
    end.

%% Runs Work in one of those processes, for registries that register only the caller.
in(Pid, Work) ->
    Reference = monitor(process, Pid),
    Pid ! {do, self(), Reference, Work},
    receive
        {Reference, Result} -> demonitor(Reference, [flush]), Result;
        {'DOWN', Reference, _, _, Reason} -> exit(Reason)
    end.

pid(I) ->
    Pids = persistent_term:get({workload, pids}),
    element((I - 1) rem tuple_size(Pids) + 1, Pids).

%% Registers From..To with concurrent callers. Returns the start time and the duration.
register_all(Adapter, Prefix, From, To, Callers) ->
    Share = (To - From + Callers) div Callers,
    Workers = [
        spawn_monitor(fun() ->
            receive go -> ok end,
            [ok = Adapter:register(name(Prefix, I), pid(I)) || I <- lists:seq(First, min(First + Share - 1, To))]
        end)
     || First <- lists:seq(From, To, Share)
    ],
    Began = now_us(),
    [Pid ! go || {Pid, _} <- Workers],
    [receive {'DOWN', Monitor, _, _, normal} -> ok; {'DOWN', Monitor, _, _, Reason} -> exit(Reason) end || {_, Monitor} <- Workers],
    {Began, now_us() - Began}.

%% Changes the entries of the first Count processes, with concurrent callers.
change_all(Adapter, Operation, Count, Callers) ->
    Workers = [
        spawn_monitor(fun() -> [ok = change(Adapter, Operation, I) || I <- lists:seq(First, Count, Callers)] end)
     || First <- lists:seq(1, min(Callers, Count))
    ],
    [receive {'DOWN', Monitor, _, _, Reason} -> normal = Reason end || {_, Monitor} <- Workers],
    ok.

change(Adapter, register, I) -> Adapter:register(name(bulk, I), pid(I));
change(Adapter, slow, I) -> timer:sleep(1), change(Adapter, register, I);
change(Adapter, {join, Groups}, I) -> Adapter:join(name(group, I rem Groups), pid(I));
change(_Adapter, exit, I) -> exit(pid(I), kill), ok.

%% Polls rarely, so that the polls add little CPU time.
await_total(Adapter, Counter, Total) ->
    Adapter:Counter() =:= Total orelse begin timer:sleep(20), await_total(Adapter, Counter, Total) end.

%% Waits until this node sees Count names, and returns the time.
wait_for(Adapter, Count, Milliseconds) -> wait_until(Adapter, Count, now_us() + Milliseconds * 1000).

wait_until(Adapter, Count, Deadline) ->
    case Adapter:count() of
        Count -> now_us();
        Seen ->
            now_us() < Deadline orelse exit({sees, Seen, of_, Count}),
            timer:sleep(1),
            wait_until(Adapter, Count, Deadline)
    end.

start_waiting(Adapter, Count, Milliseconds) ->
    persistent_term:put({workload, waited}, none),
    spawn(fun() -> persistent_term:put({workload, waited}, {at, wait_for(Adapter, Count, Milliseconds)}) end),
    ok.

waited() -> persistent_term:get({workload, waited}).

%% Nanoseconds per lookup in a single process; the best of several rounds.
lookups(Adapter, Function, Prefix, Count, Rounds) ->
    Names = list_to_tuple([name(Prefix, I * 7919 rem Count + 1) || I <- lists:seq(1, 1000)]),
    %% A miss would be cheaper than a hit.
    [] = [Name || Name <- tuple_to_list(Names), lists:member(Adapter:Function(Name), [undefined, nil, []])],
    lists:min([time(Adapter, Function, Names, 20000) || _ <- lists:seq(1, Rounds)]).

time(Adapter, Function, Names, Count) ->
    Began = erlang:monotonic_time(nanosecond),
    look(Adapter, Function, Names, Count),
    (erlang:monotonic_time(nanosecond) - Began) / Count.

look(_, _, _, 0) -> ok;
look(Adapter, Function, Names, Left) ->
    Adapter:Function(element(Left rem 1000 + 1, Names)),
    look(Adapter, Function, Names, Left - 1).

%% Returns ETS memory, or the resident set size, which includes tables outside the VM's heaps.
memory(ets) -> erlang:memory(ets);
memory(rss) ->
    {ok, Status} = file:read_file("/proc/self/status"),
    {match, [Kilobytes]} = re:run(Status, "VmRSS:\\s*(\\d+)", [{capture, all_but_first, list}]),
    list_to_integer(Kilobytes) * 1024.

%% Registers names sequentially, waiting until all of Others see each one. Returns
%% `{Began, Replied}` per name.
latencies(Adapter, Count, Others) ->
    Me = self(),
    spawn(fun() ->
        register(work_latencies, self()),
        [{work_poller, Node} ! {begin_, Node} || Node <- Others],
        Me ! {latencies, [latency(Adapter, I, Others) || I <- lists:seq(1, Count)]}
    end),
    receive {latencies, Times} -> Times after 300000 -> exit(timeout) end.

latency(Adapter, I, Others) ->
    timer:sleep(1),
    Began = now_us(),
    ok = Adapter:register(name(latency, I), pid(I)),
    Replied = now_us(),
    [receive {seen, Node, I} -> ok after 30000 -> exit(not_seen) end || Node <- Others],
    {Began, Replied}.

%% Busy-polls for those names, and records when each appears.
poll(Adapter, Count, Node, _) ->
    Me = self(),
    persistent_term:put({workload, polled}, none),
    spawn(fun() ->
        register(work_poller, self()),
        Me ! polling,
        persistent_term:put({workload, polled}, [poll_one(Adapter, I, Node) || I <- lists:seq(1, Count)])
    end),
    receive polling -> polling end.

poll_one(Adapter, I, Node) ->
    Seen = spin(Adapter, name(latency, I)),
    {work_latencies, Node} ! {seen, node(), I},
    Seen.

spin(Adapter, Name) ->
    case Adapter:whereis(Name) of
        undefined -> spin(Adapter, Name);
        Pid when is_pid(Pid) -> now_us()
    end.

polled() -> persistent_term:get({workload, polled}).

%% Registers and unregisters until stopped, tracking the maximum registration time in microseconds.
stall_start(Adapter) ->
    spawn(fun() -> register(work_stall, self()), stall(Adapter, 1, 0) end),
    ok.

stall(Adapter, I, Longest) ->
    receive
        {stop, From} -> From ! {stall, Longest}
    after 0 ->
        Name = name(stall, I),
        Began = now_us(),
        ok = Adapter:register(Name, pid(I)),
        Took = now_us() - Began,
        ok = Adapter:unregister(Name, pid(I)),
        timer:sleep(1),
        stall(Adapter, I + 1, max(Longest, Took))
    end.

stall_stop() ->
    work_stall ! {stop, self()},
    receive {stall, Longest} -> Longest after 60000 -> exit(timeout) end.

%% Records when a node is declared down, and when its names are removed.
watch_down(Adapter, Node, Left) ->
    persistent_term:put({workload, down}, none),
    spawn(fun() ->
        ok = Adapter:await_down(Node),
        Known = now_us(),
        persistent_term:put({workload, down}, {down, Known, wait_for(Adapter, Left, 120000)})
    end),
    ok.

down() -> persistent_term:get({workload, down}).

halt_soon() -> spawn(fun() -> timer:sleep(20), erlang:halt(0, [{flush, false}]) end), ok.
