defmodule Tiebeam.Command.EnvTest do
  use Support.NodeCase

  import ExUnit.CaptureLog

  alias __MODULE__.Service
  alias Support.{Beam, Scratch}
  alias Tiebeam.Command

  @moduletag :extended

  @secret "marked-7Xq2"
  Support.RustService.define(Service, env: %{"TOKEN" => @secret, "EMPTY" => ""})

  for encoding <- ["+fnl", "+fnu"] do
    test "empty and non-ASCII values reach the program with #{encoding}" do
      peer =
        Beam.start_peer(nil, args: [unquote(encoding)], env: %{"GONE" => "x", "EMPTY" => "x"})

      file = Scratch.path()
      env = %{"EMPTY" => "", "TEXT" => "é€", "GONE" => nil}
      script = ~s(echo "${EMPTY-unset},$TEXT,${GONE-unset}" > #{file})
      assert {:ok, _pid} = Beam.start_child(peer, {Command, start: script, env: env})
      assert File.read!(file) == ",é€,unset\n"
    end
  end

  test "shell-reserved names are passed on or reported" do
    test = self()
    names = ~w(discovery.type -my-key 1A Ü IFS PWD OPTIND status child mark ended watcher)
    env = Map.new(names, &{&1, "#{@secret} '${HOME}' \\n #"})
    options = [start: ["env"], run: ["env"], stop: ["env"], env: env, log: &send(test, &1)]
    log = capture_log(fn -> start_supervised!({Command, options}, restart: :temporary) end)

    if match?({_, 0}, System.cmd("env", ["-S", "true"], stderr_to_stdout: true)) do
      for _command <- 1..3,
          {name, value} <- env,
          line = "#{name}=#{value}",
          do: assert_receive(^line)

      refute_received "tb_env_" <> _carrier
    else
      assert log =~ "discovery.type"
    end

    refute Enum.join(Command.Shell.argv(["env"], env)) =~ @secret
    log = capture_log(fn -> start_supervised!({Command, start: "true", env: env}) end)
    assert log =~ "discovery.type"
    refute log =~ @secret
  end

  test "a custom PATH preserves process groups and :stop output" do
    test = self()
    run = "#{System.find_executable("sleep")} 100 & echo child $!; wait"
    options = [run: run, stop: "echo $PATH", env: %{"PATH" => "/none"}, log: &send(test, &1)]
    {:ok, command} = Command.start_link(options)
    assert_receive "child " <> child
    GenServer.stop(command)
    assert_received "/none"
    Support.Eventually.eventually(fn -> not Support.RustService.running?(child) end)
  end

  test "a check receives the environment" do
    Process.flag(:trap_exit, true)
    options = [start: "true", check: "exit $status", check_interval: 1, env: %{"status" => "9"}]

    assert capture_log(fn ->
             {:ok, command} = Command.start_link(options)
             assert_receive {:EXIT, ^command, {:unhealthy, 3}}
           end) =~ "{:exited, 9}"
  end

  test "an oversized environment fails the start" do
    Process.flag(:trap_exit, true)
    huge = %{"TOKEN" => String.duplicate("x", 2_200_000)}
    error = {:error, {:spawn_failed, :e2big}}
    assert Command.start_link(run: "true", env: huge) == error
    assert Command.start_link(start: "exit 7") == {:error, {:start_failed, 7}}

    envs = start_supervised!({Agent, fn -> [%{}, huge] end})
    env = fn -> Agent.get_and_update(envs, &List.pop_at(&1, 0, %{})) end
    start_supervised!({Service, env: env}, restart: :temporary)
    assert Tiebeam.RustService.restart(Service) == error
    assert Service.add(1, 2, timeout: 30_000) == 3
  end

  test "a failed spawn returns only its reason" do
    peer = Beam.start_peer(nil, wrapper: ["sh", "-c", ~s(ulimit -n 128 && exec "$@"), "sh"])
    {:ok, _started} = Beam.on(peer, :application, :ensure_all_started, [:elixir])

    code = """
    Process.flag(:trap_exit, true)
    start = fn -> Tiebeam.Command.start_link(start: "true", env: %{"TOKEN" => "#{@secret}"}) end
    Stream.repeatedly(start) |> Enum.find(&match?({:error, _}, &1))
    """

    assert {{:error, {:spawn_failed, :emfile}}, _binding} =
             Beam.on(peer, Code, :eval_string, [code])
  end

  test "errors for invalid variables omit the values" do
    Process.flag(:trap_exit, true)

    invalid = [
      %{"TOKEN" => @secret <> <<0>>},
      %{"TOKEN" => @secret <> <<255>>},
      %{"TOKEN=#{@secret}" => "1"},
      %{"TOKEN" => {@secret}},
      %{"TOKEN" => @secret, "a;b" => ""},
      %URI{userinfo: @secret},
      {:ok, @secret}
    ]

    failing = [fn -> String.to_integer(Enum.join([@secret])) end, fn -> exit(@secret) end]

    for start <- [&Command.start_link(run: "true", env: &1), &Service.start_link(env: &1)] do
      for env <- invalid do
        error = assert_raise ArgumentError, ~r/:env/, fn -> start.(env) end
        refute error.message =~ @secret
      end

      for env <- failing ++ Enum.map(invalid, &fn -> &1 end) do
        assert {:error, {%ArgumentError{}, _stacktrace} = reason} = start.(env)
        refute inspect(reason, limit: :infinity) =~ @secret
      end
    end
  end

  test "errors for malformed options omit the values" do
    env = %{"TOKEN" => @secret}

    for options <- [%{env: env}, [:run, env: env], {:env, env}] do
      error = assert_raise ArgumentError, fn -> Command.child_spec(options) end
      refute error.message =~ @secret
    end
  end

  test "singleton and pool specs hide environment values" do
    env = %{"TOKEN" => @secret}

    for parent <- [Tiebeam.Singleton, Tiebeam.Pool],
        child <- [{Command, run: "true", env: env}, {Service, env: env}] do
      spec = parent.child_spec(cluster: MyApp.Cluster, name: "n", child: child)
      refute inspect(spec, limit: :infinity) =~ @secret
    end
  end

  test "a service's crash report hides its environment" do
    server = start_supervised!(Service, restart: :temporary)
    assert %{"TOKEN" => @secret, "EMPTY" => ""} = Service.environment(timeout: 30_000)
    refute inspect(:sys.get_status(server), limit: :infinity) =~ @secret
    log = capture_log(fn -> GenServer.stop(server, :crash) end)
    assert log =~ "terminating"
    refute log =~ @secret
  end

  test "a test node gets empty values and hides its cookie" do
    node = Tiebeam.Test.start_node(env: %{"EMPTY" => ""})
    assert Tiebeam.Test.call(node, System, :get_env, ["EMPTY"]) == ""
    refute inspect(node) =~ "#{node.cookie}"
  end
end
