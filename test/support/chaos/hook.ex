defmodule Support.Chaos.Hook do
  @moduledoc """
  Runs when a child of `Support.Chaos` starts on a server.

  A `:strong` child binds the UDP port in its id. If that fails, another copy exists on some
  node, and the child writes its port and fencing token to a file.
  """

  @doc "Makes the starts on this node `:healthy`, `:slow` or `:failing`."
  def install(mode, duplicates) do
    # Lists the `:eventual` children, so that no check has to scan a crowded node.
    Agent.start(:ets, :new, [__MODULE__, [:named_table, :public]], name: __MODULE__)
    Support.CounterChild.hook(&run(mode, duplicates, &1, &2))
  end

  @doc "Records the duplicates that Rust children report. Never returns."
  def record_reports(duplicates) do
    receive do: ({:duplicate, port, token} -> record(duplicates, port, token))
    record_reports(duplicates)
  end

  @doc "Removes the recorded duplicates, and returns them as `{id, token}`."
  def take_duplicates(file) do
    numbers = file |> File.read!() |> String.split() |> Enum.map(&String.to_integer/1)
    File.write!(file, "")
    for [port, token] <- Enum.chunk_every(numbers, 2), do: {{:strong, port}, token}
  end

  @doc "Returns the `:eventual` children that run on this node, and whether it owns them."
  def eventual_copies(supervisor) do
    for {pid, id} <- :ets.tab2list(__MODULE__),
        Process.alive?(pid),
        do: {id, if(Tiebeam.Ring.owns?(supervisor, id), do: :at_owner, else: :elsewhere)}
  end

  @doc "Returns whether this node's replica has handed-off states."
  def pending_states?({cluster, name}) do
    alias Tiebeam.DynamicSupervisor.Replica.Mirror
    entries = cluster |> Mirror.fetch!(name) |> Mirror.entries(:_)
    Enum.any?(entries, fn {_id, _version, _history, _spec, state} -> state != nil end)
  end

  defp run(_mode, _duplicates, :continue, _id), do: :ok
  defp run(:failing, _duplicates, :init, _id), do: exit(:no_database)

  defp run(:slow, duplicates, :init, id) do
    run(:healthy, duplicates, :init, id)
    Process.sleep(700)
  end

  defp run(:healthy, _duplicates, :init, {:eventual, _port} = id),
    do: :ets.insert(__MODULE__, {self(), id})

  defp run(:healthy, duplicates, :init, {:strong, port}) do
    with {:error, _reason} <- :gen_udp.open(port, ip: {127, 0, 0, 1}),
         do: record(duplicates, port, Support.CounterChild.token())
  end

  defp record(file, port, token), do: File.write!(file, "#{port} #{token || 0}\n", [:append])
end
