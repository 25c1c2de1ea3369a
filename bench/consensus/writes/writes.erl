%% Measures the write throughput of several kinds of cluster, in interleaved rounds.
%%
%% All clusters stay running, with their data in the same directory, but only one is under load at a
%% time. Background load therefore affects them equally. Ratios are computed within a round.
-module(writes).
-export([main/0]).
-import(figures, [setting/2, chosen/2, log/2, print/2, load/0, times/1]).

-define(CLIENTS, setting("CALLERS", 64)).
%% Microseconds per /proc/stat tick.
-define(TICK, 10000).

main() ->
    Began = load(),
    Rounds = setting("ROUNDS", 10),
    Chosen = [Start || {Name, Start} <- clusters(), chosen("SUBJECTS", Name)],
    {Names, Figures} = try
        Subjects = lists:append([Start() || Start <- Chosen]),
        %% Warm up: bootstrap the Raft group, open sessions and connections, and fill caches.
        [Write() || {_, Write} <- Subjects],
        {[Name || {Name, _} <- Subjects], [
            {Round, Name, watched(Write)}
         || Round <- lists:seq(1, Rounds), {Name, Write} <- turn(Round, Subjects),
            log("round ~b of ~b: ~s~n", [Round, Rounds, Name])
        ]}
    after
        cluster:stop_all()
    end,
    print("OTP ~s, ~b cores, ~b rounds, load ~s at the beginning, ~s at the end~n~n", [erlang:system_info(otp_release),
        erlang:system_info(logical_processors), Rounds, Began, load()]),
    print("~-20s~10s~20s~10s~10s~12s~14s~12s~n",
        ["", "writes/s", "(min to max)", "p50 ms", "p99 ms", "cores busy", "CPU us/write", "in kernel"]),
    [line(Name, [Writes || {_, N, Writes} <- Figures, N =:= Name]) || Name <- Names],
    print("~nratios within a round~n", []),
    [ratio(Pair, Figures) || Pair <- pairs()],
    halt(0).

%% Rotates which subject runs first.
turn(Round, Subjects) ->
    {First, Last} = lists:split(Round rem length(Subjects), Subjects),
    Last ++ First.

%% Each function starts a cluster and returns its subjects. A subject runs a write load and returns
%% `{Rate, LatenciesInMicroseconds}`.
clusters() ->
    Alone = [{"beam, 1 put", writes}, {"beam, 1 command", commands}, {"beam, no snapshots", bare_commands}],
    [{"rust", fun() -> members("rust", []) end}, {"beam", fun() -> members("beam", Alone) end}] ++
    case etcd:program() of
        false -> left_out("etcd", "set ETCD, or put etcd in PATH (Debian: etcd-server)");
        _ -> [{"etcd", fun etcd/0}]
    end ++
    case os:getenv("RA") of
        false -> left_out("ra", "set RA to the colon-separated ebin directories of ra and its dependencies");
        _ -> [{"ra", fun() -> members("ra", []) end}]
    end.

left_out(Name, Unless) -> print("skipping ~s: ~s~n", [Name, Unless]), [].

members(Name, Alone) ->
    [Subject] = [Subject || #{name := N} = Subject <- cluster:subjects(), N =:= Name],
    Cluster = cluster:start_cluster(Subject#{can := [lead]}, fsync),
    [{Name, fun() -> cluster:writes(Cluster, ?CLIENTS) end}] ++
        [{One, fun() -> cluster:writes(Cluster, What, 1) end} || {One, What} <- Alone].

etcd() ->
    {Port, Time} = {etcd:start(), setting("MILLISECONDS", 2000)},
    [{"etcd", fun() -> Times = etcd:writes(Port, ?CLIENTS, Time), {length(Times) * 1000 / Time, Times} end}].

%% Runs a write load and adds system-wide CPU time, which shows the bottleneck on an otherwise idle
%% machine.
watched(Write) ->
    Before = ticks(),
    {Rate, Times} = Write(),
    [User, System, Idle] = lists:zipwith(fun erlang:'-'/2, ticks(), Before),
    Busy = User + System,
    #{rate => Rate, times => Times, cores => erlang:system_info(logical_processors) * Busy / (Busy + Idle),
      each => Busy * ?TICK / length(Times), system => System * ?TICK / length(Times)}.

%% Returns user, kernel and idle CPU time, in ticks.
ticks() ->
    ["cpu" | Columns] = string:lexemes(os:cmd("head -n 1 /proc/stat"), " \n"),
    [User, Nice, System, Idle, Disk, Interrupts, Soft | _] = [list_to_integer(Column) || Column <- Columns],
    [User + Nice, System + Interrupts + Soft, Idle + Disk].

line(Name, Writes) ->
    Spread = fun(Figure) -> spread([maps:get(Figure, Write) || Write <- Writes]) end,
    [{Min, Rate, Max}, {_, Cores, _}, {_, Each, _}, {_, System, _}] = lists:map(Spread, [rate, cores, each, system]),
    [{p50, P50, _}, {p99, P99, _} | _] = times(lists:append([Times || #{times := Times} <- Writes])),
    print("~-20s~10b~20s~10.1f~10.1f~12.1f~14b~12b~n",
        [Name, round(Rate), io_lib:format("(~b to ~b)", [round(Min), round(Max)]), P50, P99, Cores, round(Each), round(System)]).

pairs() ->
    [{Name, Peer} || Name <- ["rust", "beam"], Peer <- ["etcd", "ra"]] ++
        [{"beam", "rust"}, {"beam, 1 command", "beam, 1 put"}, {"beam, no snapshots", "beam, 1 put"}].

ratio({Name, Peer}, Figures) ->
    Rates = [{Round, N, Rate} || {Round, N, #{rate := Rate}} <- Figures],
    case [Rate / Of || {Round, N, Rate} <- Rates, N =:= Name, {R, P, Of} <- Rates, R =:= Round, P =:= Peer] of
        [] -> ok;
        Ratios ->
            {Min, Median, Max} = spread(Ratios),
            print("~s / ~s: ~.2f (~.2f to ~.2f)~n", [Name, Peer, Median, Min, Max])
    end.

spread(Values) ->
    Sorted = lists:sort(Values),
    {hd(Sorted), lists:nth((length(Sorted) + 1) div 2, Sorted), lists:last(Sorted)}.
