defmodule Mix.Tiebeam.Runner do
  @moduledoc false
  # Runs Cargo, which is stopped with its subprocesses if the caller or the VM exits.
  #
  # A port has one output, so standard error goes through a temporary file, where it cannot break a
  # line of JSON. Without a shell or a temporary directory, all lines count as standard output.

  alias Mix.Tiebeam.Target

  @external_resource Path.join(__DIR__, "watchdog.sh")
  @watchdog File.read!(hd(@external_resource))

  # Milliseconds between two reads of standard error.
  @poll 100
  # Cargo prints nothing while it compiles a large crate, so this many idle polls report progress.
  @silence 100

  @type event :: {:stdout | :stderr | :progress, String.t()}

  @doc """
  Runs Cargo in the job's `:directory` with its `:env`, and reduces its lines. Returns the exit
  status and the result. Cargo is stopped early if it pauses while `stop?` accepts the result.
  """
  @spec reduce(map, [String.t()], acc, (event, acc -> acc), (acc -> boolean)) :: {integer, acc}
        when acc: term
  def reduce(job, arguments, initial, reducer, stop? \\ fn _result -> false end) do
    {path, log} = open_log()
    watchdog = if unix?(), do: shell([@watchdog, "watchdog", path], [:out])

    try do
      port = open_cargo(job, arguments, path)
      with {:os_pid, pid} <- Port.info(port, :os_pid), do: notify(watchdog, pid)

      run = %{
        port: port,
        log: log,
        watchdog: watchdog,
        reducer: reducer,
        stop?: stop?,
        subject: job.subject,
        started: System.monotonic_time(:second),
        stdout: "",
        stderr: "",
        result: initial
      }

      read(run, 0)
    after
      close(watchdog)
      if log, do: :file.close(log)
    end
  end

  defp open_cargo(job, arguments, log_path) do
    cargo = System.find_executable("cargo")
    env = for {name, value} <- job.env, do: {to_charlist(name), value && to_charlist(value)}
    options = [:binary, :exit_status, :stderr_to_stdout, :hide, cd: job.directory]
    options = [{:env, env ++ Target.cargo_env()} | options]

    if log_path == "",
      do: Port.open({:spawn_executable, cargo}, [{:args, arguments} | options]),
      else: shell([~S(exec "$@" 2>>"$0"), log_path, cargo | arguments], options)
  end

  defp shell(arguments, options),
    do: Port.open({:spawn_executable, "/bin/sh"}, [{:args, ["-c" | arguments]} | options])

  defp open_log do
    with directory when is_binary(directory) <- unix?() && System.tmp_dir(),
         name = "tiebeam-cargo-#{System.pid()}-#{System.os_time()}",
         path = Path.expand(name, directory),
         {:ok, log} <- :file.open(path, [:read, :write, :exclusive, :raw, :binary]) do
      File.chmod(path, 0o600)
      {path, log}
    else
      _unavailable -> {"", nil}
    end
  end

  defp read(%{port: port} = run, idle) do
    receive do
      {^port, {:data, data}} ->
        run |> append(:stdout, data) |> append(:stderr, read_log(run.log)) |> read(0)

      {^port, {:exit_status, status}} ->
        notify(run.watchdog, "done")
        run = append(run, :stderr, read_log(run.log))
        rest = Enum.reject([stdout: run.stdout, stderr: run.stderr], &match?({_stream, ""}, &1))
        {status, Enum.reduce(rest, run.result, run.reducer)}
    after
      @poll ->
        if run.stop?.(run.result), do: close(run.watchdog)

        case read_log(run.log) do
          "" when idle < @silence -> read(run, idle + 1)
          "" -> read(report_progress(run), 0)
          data -> read(append(run, :stderr, data), 0)
        end
    end
  end

  defp read_log(log) do
    case log && :file.read(log, 65_536) do
      {:ok, data} -> data <> read_log(log)
      _end -> ""
    end
  end

  # Reduces the complete lines, and keeps the rest.
  defp append(run, stream, data) do
    {rest, lines} = List.pop_at(String.split(run[stream] <> data, ["\r\n", "\n"]), -1)
    result = Enum.reduce(lines, run.result, &run.reducer.({stream, &1}, &2))
    %{run | stream => rest, :result => result}
  end

  defp report_progress(run) do
    line = "    Building #{run.subject} (#{System.monotonic_time(:second) - run.started} s)"
    %{run | result: run.reducer.({:progress, line}, run.result)}
  end

  defp notify(watchdog, line), do: if(open?(watchdog), do: Port.command(watchdog, "#{line}\n"))
  defp close(watchdog), do: if(open?(watchdog), do: Port.close(watchdog))
  defp open?(watchdog), do: watchdog != nil and Port.info(watchdog) != nil
  defp unix?, do: match?({:unix, _name}, :os.type())
end
