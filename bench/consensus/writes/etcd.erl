%% Three etcd nodes (github.com/etcd-io/etcd) with default settings. See etcd/src/main.rs for the
%% clients.
-module(etcd).
-export([program/0, start/0, writes/3]).

program() -> os:find_executable(os:getenv("ETCD", "etcd")).

%% Returns the Erlang port that runs the clients.
start() ->
    Nodes = [{"etcd" ++ integer_to_list(I), url(), url()} || I <- [1, 2, 3]],
    Cluster = lists:join(",", [[Name, "=", Peers] || {Name, _, Peers} <- Nodes]),
    [start_node(Node, Cluster) || Node <- Nodes],
    open_port({spawn_executable, os:getenv("ETCD_CLIENT")}, [{args, [Clients || {_, Clients, _} <- Nodes]}, {line, 100}, exit_status]).

start_node({Name, Clients, Peers}, Cluster) ->
    Port = open_port({spawn_executable, program()}, [exit_status, stderr_to_stdout, {args, [
        "--name", Name, "--data-dir", filename:join(os:getenv("BENCH_DIR"), Name), "--logger", "zap", "--log-level", "fatal",
        "--listen-client-urls", Clients, "--advertise-client-urls", Clients,
        "--listen-peer-urls", Peers, "--initial-advertise-peer-urls", Peers, "--initial-cluster", Cluster
    ]}]),
    {os_pid, ProcessId} = erlang:port_info(Port, os_pid),
    %% etcd does not exit when stdin closes.
    cluster:started(ok, fun() -> os:cmd("kill " ++ integer_to_list(ProcessId)) end).

%% Returns a loopback URL with a free port.
url() ->
    {ok, Socket} = gen_tcp:listen(0, [{ip, {127, 0, 0, 1}}]),
    {ok, Port} = inet:port(Socket),
    ok = gen_tcp:close(Socket),
    "http://127.0.0.1:" ++ integer_to_list(Port).

%% Returns how many microseconds each write took.
writes(Port, Clients, Milliseconds) ->
    true = port_command(Port, io_lib:format("~b ~b~n", [Clients, Milliseconds])),
    times(Port, []).

times(Port, Times) ->
    receive
        {Port, {data, {eol, "done"}}} -> Times;
        {Port, {data, {eol, Time}}} -> times(Port, [list_to_integer(Time) | Times]);
        {Port, {exit_status, Status}} -> exit({etcd_client, Status});
        %% The other two would go on, with less to replicate.
        {_Node, {exit_status, Status}} -> exit({node_exited, Status})
    after 60000 -> exit({etcd_client, is_not_ready})
    end.
