%% Measures failover after a leader is killed, is frozen or steps down, and write throughput.
%%
%% This VM is a hidden node outside the clusters, and calls each node's `bench` process
%% (subject.erl). All nodes share this machine's clock. Subjects are interleaved in passes of a few
%% rounds on fresh nodes, so that background load affects them equally.
-module(harness).
-export([main/0]).
-import(cluster, [start_cluster/2, start_again/2, stop_all/0, signal/3, names/1, of_kind/2, can/2]).
-import(cluster, [leader_of_kind/2, agreed/2, request/2, repeat/1, writes/2, flush_messages/0]).
-import(figures, [setting/2, chosen/2, log/2, print/2, load/0, times/1]).

%% Rounds per set of nodes.
-define(ROUNDS_A_PASS, 10).
%% In milliseconds; the net tick timeout takes 45 to 75 s.
-define(NET_TICKS, 90000).
%% Settling time before each fault, so that all nodes follow the leader again and are idle.
-define(QUIET, 600).

main() ->
    Rounds = setting("ROUNDS", 50),
    Subjects = [Subject || Subject <- cluster:subjects(), chosen("SUBJECTS", maps:get(name, Subject))],
    Passes = max(1, Rounds div ?ROUNDS_A_PASS),
    Began = load(),
    Figures = lists:append([
        [{Name, attempt(Part, Subject, Pass, min(Rounds, ?ROUNDS_A_PASS))}
         || #{name := Name} = Subject <- Subjects, Part <- [failovers, handovers_and_writes], chosen("PARTS", atom_to_list(Part)),
            log("pass ~b of ~b, ~s: ~s~n", [Pass, Passes, Name, Part])]
     || Pass <- lists:seq(1, Passes)
    ]),
    Lines = [
        {Name, Of, Statistic, Value, Unit}
     || #{name := Name} <- Subjects, {Of, Values} <- grouped(lists:append([F || {N, F} <- Figures, N =:= Name])),
        {Statistic, Value, Unit} <- statistics(Of, Values)
    ],
    case os:getenv("JSON") of
        "true" -> [json(Line) || Line <- Lines];
        _ ->
            print("OTP ~s, ~b cores, ~b rounds, load ~s at the beginning, ~s at the end~n", [erlang:system_info(otp_release),
                erlang:system_info(logical_processors), Rounds, Began, load()]),
            table([Name || #{name := Name} <- Subjects], Lines),
            ratios([Name || #{name := Name, adapter := bench_tiebeam} <- Subjects], Lines)
    end,
    [log("failed, not counted: ~s~n", [Text]) || Text <- lists:reverse(failed())],
    halt(min(1, length(failed()))).

%% A failed part is reported immediately and at the end, and yields no results. The others continue.
attempt(Part, #{name := Name} = Subject, Pass, Rounds) ->
    try part(Part, Subject, Pass, Rounds)
    catch _:Reason ->
        Text = io_lib:format("~s, ~s, pass ~b: ~0p", [Name, Part, Pass, Reason]),
        log("failed: ~s~n", [Text]),
        put(failed, [Text | failed()]),
        []
    after
        stop_all()
    end.

failed() -> case get(failed) of undefined -> []; Failed -> Failed end.

%% The parts of the benchmark.

part(failovers, #{disks := [Disk | _]} = Subject, Pass, Rounds) ->
    Cluster = start_cluster(Subject, Disk),
    %% global detects a frozen node only by net ticks, and may kill one of the two holders when it
    %% resumes. Freeze it only once, after the kills.
    Freezes = case Subject of
        #{adapter := bench_global} when Pass =:= 1 -> 1;
        #{adapter := bench_global} -> 0;
        _ -> Rounds
    end,
    {Kills, Killed} = rounds(Rounds, kill, Cluster),
    {Frozen, _} = rounds(Freezes, freeze, Killed),
    Kills ++ Frozen;
part(handovers_and_writes, #{disks := Disks} = Subject, _Pass, Rounds) ->
    lists:append([
        begin
            Cluster = start_cluster(Subject, Disk),
            Leaders = lists:append([leader_steps_down(Cluster, Disk, Round) || can(lead, Subject), Round <- lists:seq(1, Rounds)]),
            Active = [active_steps_down(Cluster, Disk) || can(activate, Subject), _ <- lists:seq(1, Rounds)],
            Writes = [{{writes, Disk, Clients}, writes(Cluster, Clients)} || can(lead, Subject), Clients <- [1, 64]],
            stop_all(),
            Leaders ++ Active ++ Writes
        end
     || Disk <- Disks
    ]).

rounds(0, _, Cluster) -> {[], Cluster};
rounds(Count, What, Cluster) ->
    {Figures, After} = failover(What, Count, Cluster),
    {More, Last} = rounds(Count - 1, What, After),
    {Figures ++ More, Last}.

%% Kills or freezes the node that is both leader and active. Measures the time until a survivor
%% acknowledges a new write, and until another node is active.
failover(What, Round, #{subject := Subject} = Cluster) ->
    Victim = victim(Cluster),
    Survivor = lists:nth(1 + Round rem 2, names(Cluster) -- [Victim]),
    flush_messages(),
    Began = os:system_time(microsecond),
    signal(What, Victim, Cluster),
    Figures = try
        %% Separate statements, because evaluation order within an expression is undefined.
        Write = [{{What, write}, written(Survivor) - Began} || can(lead, Subject)],
        Active = [{{What, active}, active_but(Victim) - Began} || can(activate, Subject)],
        Write ++ Active
    after
        What =:= freeze andalso signal(continue, Victim, Cluster)
    end,
    {Figures, case What of kill -> start_again(Victim, Cluster); freeze -> Cluster end}.

%% Maximum write latency during a leadership transfer, and without one. The client writes
%% continuously through the node that is neither the old nor the new leader.
leader_steps_down(#{subject := #{leads := Leads}} = Cluster, Disk, Round) ->
    Leader = leader_of_kind(Leads, Cluster),
    {To, Other} = case {Round rem 2, names(Cluster) -- [Leader]} of
        {0, [A, B]} -> {A, B};
        {1, [A, B]} -> {B, A}
    end,
    Quiet = longest_write(Other, fun() -> ok end),
    Longest = longest_write(Other, fun() -> repeat(fun() -> request(Leader, {lead, To}) end) end),
    [{{step_down, Disk, write}, Longest}, {{nothing, Disk, write}, Quiet}].

longest_write(Node, Action) ->
    Client = spawn_link(fun() -> client(Node, 0) end),
    timer:sleep(50),
    Action(),
    timer:sleep(50),
    Client ! {stop, self()},
    receive {longest, Time} -> Time end.

client(Node, Longest) ->
    receive
        {stop, From} -> From ! {longest, Longest}
    after 0 ->
        Began = os:system_time(microsecond),
        client(Node, max(Longest, written(Node) - Began))
    end.

%% From the call until another node is active.
active_steps_down(#{subject := #{leads := Leads}} = Cluster, Disk) ->
    Active = active_of_kind(Leads, Cluster),
    %% Wait until both other nodes are on standby again.
    timer:sleep(2 * subject:cooldown()),
    flush_messages(),
    Began = os:system_time(microsecond),
    repeat(fun() -> request(Active, step_down) end),
    {{step_down, Disk, active}, active_but(Active) - Began}.

%% Requests to nodes.

%% Makes one node of the required kind both leader and active, and returns it once the cluster has
%% settled.
victim(#{subject := #{leads := Leads} = Subject} = Cluster) ->
    Active = case can(activate, Subject) of
        true -> active_of_kind(Leads, Cluster);
        false -> leader_of_kind(Leads, Cluster)
    end,
    case not can(lead, Subject) orelse agreed(leader, Cluster) =:= Active of
        true ->
            [write(Node) || can(lead, Subject), Node <- names(Cluster)],
            timer:sleep(?QUIET),
            Still = [agreed(What, Cluster) || {What, Can} <- [{leader, lead}, {active, activate}], can(Can, Subject)],
            case lists:usort(Still) of
                [Active] -> Active;
                _changed -> victim(Cluster)
            end;
        false ->
            _refused = request(Active, {lead, Active}),
            victim(Cluster)
    end.

%% Standbys take over in turn.
active_of_kind(Kind, Cluster) ->
    Active = agreed(active, Cluster),
    case lists:member(Active, of_kind(Kind, Cluster)) of
        true -> Active;
        false -> _refused = request(Active, step_down), timer:sleep(2 * subject:cooldown()), active_of_kind(Kind, Cluster)
    end.

write(Node) -> repeat(fun() -> request(Node, write) end).

%% Writes, and returns the time of the acknowledgement.
written(Node) -> write(Node), os:system_time(microsecond).

%% Returns the time at which another node became active.
active_but(Node) ->
    receive
        {active, Other, At} when Other =/= Node -> At
    after ?NET_TICKS -> exit({nobody_is_active_but, Node})
    end.

%% Results.

grouped(Figures) ->
    [{Of, [Value || {O, Value} <- Figures, O =:= Of]} || Of <- lists:usort([Of || {Of, _} <- Figures])].

statistics({writes, _, _}, Passes) ->
    Rates = lists:sort([Rate || {Rate, _} <- Passes]),
    [{rate, lists:nth((length(Rates) + 1) div 2, Rates), "/s"} | times(lists:append([Times || {_, Times} <- Passes]))];
statistics(_, Values) -> times(Values).

json({Name, Of, Statistic, Value, Unit}) ->
    print("{\"of\":\"~s ~s\",\"name\":\"~s\",\"value\":~.3f,\"unit\":\"~s\"}~n", [Name, text(Of), Statistic, float(Value), Unit]).

text({writes, Disk, Clients}) -> io_lib:format("write, ~s, ~b clients", [Disk, Clients]);
text({nothing, Disk, write}) -> io_lib:format("longest write of 100 ms, ~s", [Disk]);
text({step_down, Disk, write}) -> io_lib:format("leader steps down, ~s", [Disk]);
text({step_down, Disk, active}) -> io_lib:format("active steps down, ~s", [Disk]);
text({What, write}) -> io_lib:format("~s, next write", [What]);
text({What, active}) -> io_lib:format("~s, next active", [What]).

table(Names, Lines) ->
    Rows = lists:usort([{Of, order(Statistic), Statistic, Unit} || {_, Of, Statistic, _, Unit} <- Lines]),
    print("~-40s~s~n", ["", [io_lib:format("~12s", [Name]) || Name <- Names]]),
    [print("~-40s~s~n", [[text(Of), " ", atom_to_list(Statistic), " ", Unit], [cell(value(Name, Of, Statistic, Lines)) || Name <- Names]])
     || {Of, _, Statistic, Unit} <- Rows],
    ok.

order(Statistic) -> string:str("rate p50 p99 max", atom_to_list(Statistic)).

value(Name, Of, Statistic, Lines) ->
    case [Value || {N, O, S, Value, _} <- Lines, N =:= Name, O =:= Of, S =:= Statistic] of
        [Value] -> Value;
        [] -> none
    end.

cell(none) -> io_lib:format("~12s", ["-"]);
cell(Value) when Value >= 100 -> io_lib:format("~12b", [round(Value)]);
cell(Value) -> io_lib:format("~12.2f", [float(Value)]).

ratios(Names, Lines) ->
    [
        print("~s, ~s ~s: ra's = 1, ~.2f~n", [Name, text(Of), Statistic, Value / Ra])
     || Name <- Names, {Of, Statistic} <- [{{kill, write}, p50}, {{freeze, write}, p50}, {{step_down, fsync, write}, p50},
            {{writes, fsync, 1}, rate}, {{writes, fsync, 64}, rate}],
        Value <- [value(Name, Of, Statistic, Lines)], Value =/= none,
        Ra <- [value("ra", Of, Statistic, Lines)], Ra =/= none
    ].
