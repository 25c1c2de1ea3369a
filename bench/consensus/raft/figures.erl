%% Environment settings and output for the Raft benchmarks.
-module(figures).
-export([setting/2, chosen/2, log/2, print/2, load/0, times/1]).

setting(Name, Default) -> list_to_integer(os:getenv(Name, integer_to_list(Default))).

%% Whether the variable lists Name or is unset.
chosen(Variable, Name) ->
    case os:getenv(Variable) of
        false -> true;
        Names -> lists:member(Name, string:lexemes(Names, ","))
    end.

%% Reports progress.
log(Format, Arguments) -> io:format(Format, Arguments), true.

%% Writes results to a file, separate from the nodes' output.
print(Format, Arguments) -> ok = file:write_file(os:getenv("FIGURES"), io_lib:format(Format, Arguments), [append]).

%% Returns the load averages as text.
load() -> lists:join(" ", lists:sublist(string:lexemes(os:cmd("cat /proc/loadavg"), " "), 3)).

%% Returns the p50, p99 and maximum in milliseconds, given times in microseconds.
times(Values) ->
    Sorted = lists:sort(Values),
    At = fun(Percent) -> lists:nth(max(1, ceil(length(Sorted) * Percent / 100)), Sorted) / 1000 end,
    [{p50, At(50), "ms"}, {p99, At(99), "ms"}, {max, At(100), "ms"}].
