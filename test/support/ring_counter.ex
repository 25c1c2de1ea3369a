defmodule Support.RingCounter do
  @moduledoc """
  Ring handlers that count by key. A request that is a function is applied to the counts instead.
  """

  alias Tiebeam.Placement.Lease
  alias Tiebeam.Ring.{Config, Partition}

  @doc "Starts the only partition of a ring, with the caller as its manager."
  def start_partition(module, argument, lease) do
    config = %Config{
      cluster: Lease.cluster(lease),
      name: "r",
      module: module,
      argument: argument,
      count: 1
    }

    config |> Partition.start_link(0, lease, :ets.new(:kept, [:public])) |> elem(0)
  end

  defmodule Plain do
    @moduledoc "Has neither `handoff/1` nor `on_release/3`."
    use Tiebeam.Ring

    @impl true
    def on_own(_partition, _token, nil), do: {:ok, %{}}
    def on_own(_partition, _token, start) when is_function(start), do: start.()

    def on_own(_partition, _token, counts) do
      if counts[:unreadable] || :persistent_term.get({__MODULE__, :unreadable}, false),
        do: raise("unreadable")

      {:ok, counts}
    end

    @impl true
    def handle_call(_partition, _key, run, from, counts) when is_function(run),
      do: run.(from, counts)

    def handle_call(_partition, key, {:put, value}, _from, counts),
      do: {:reply, :ok, Map.put(counts, key, value)}

    def handle_call(_partition, key, {:defer, delay}, from, counts) do
      Process.send_after(self(), &(GenServer.reply(from, :deferred) && {:noreply, &1}), delay)
      {:noreply, Map.put(counts, key, 1)}
    end

    def handle_call(_partition, key, :poison, _from, counts),
      do: {:reply, :ok, Map.merge(counts, %{key => 1, poison: true})}

    def handle_call(_partition, _key, :cure, _from, counts),
      do: {:reply, :ok, Map.delete(counts, :poison)}

    def handle_call(_partition, key, units, _from, counts) do
      count = Map.get(counts, key, 0) + units
      {:reply, count, Map.put(counts, key, count)}
    end

    @impl true
    def handle_cast(_partition, key, units, counts),
      do: {:noreply, Map.put(counts, key, Map.get(counts, key, 0) + units)}

    @impl true
    def handle_info(_partition, :timeout, %{on_timeout: run} = counts), do: run.(counts)
    def handle_info(_partition, run, counts) when is_function(run), do: run.(counts)

    @impl true
    def handle_continue(_partition, run, counts), do: run.(counts)
  end

  for {name, releases?} <- [Handoff: false, Releasing: true] do
    defmodule Module.concat(__MODULE__, name) do
      @moduledoc "Hands off all counts, except `:socket`. That fails with a key `:poison`."
      use Tiebeam.Ring

      @impl true
      defdelegate on_own(partition, token, argument), to: Plain
      @impl true
      defdelegate handle_call(partition, key, request, from, counts), to: Plain
      @impl true
      defdelegate handle_cast(partition, key, request, counts), to: Plain
      @impl true
      defdelegate handle_info(partition, message, counts), to: Plain

      @impl true
      def handoff(counts) when not is_map_key(counts, :poison), do: [Map.delete(counts, :socket)]

      if releases? do
        @impl true
        def on_release(_partition, _reason, %{hang: true}), do: Process.sleep(:infinity)

        def on_release(_partition, reason, counts),
          do: with(%{test: test} <- counts, do: send(test, {:released, reason}))
      end
    end
  end
end
