defmodule Support.Parity.Exclusive do
  @moduledoc """
  Offers each exclusive feature with its default options. Whoever holds one works without a pause,
  and records when. `native/tiebeam_node/examples/support/exclusive.rs` is the same in Rust.
  """

  use Supervisor

  alias Tiebeam.{DynamicSupervisor, Lock, Pool, Ring, Singleton}

  # The time between two steps of work, in milliseconds.
  @step 20

  defmodule Worker do
    @moduledoc false
    use GenServer
    @behaviour DynamicSupervisor

    alias Support.Parity.Exclusive

    def start_link(:name = feature) do
      GenServer.start_link(__MODULE__, feature,
        name: {:via, Tiebeam.Registry, {Parity, :strong, "name"}}
      )
    end

    def start_link(feature), do: GenServer.start_link(__MODULE__, feature)

    @impl GenServer
    def init(feature) do
      send(self(), :work)
      # A supervised child also works in a process of its own.
      if feature == :supervisor, do: spawn_link(fn -> Exclusive.work(:helper) end)
      {:ok, feature}
    end

    @impl GenServer
    def handle_info(:work, feature) do
      Process.send_after(self(), :work, Exclusive.record(feature))
      {:noreply, feature}
    end

    @impl DynamicSupervisor
    def handoff(feature), do: [feature]
  end

  defmodule Partition do
    @moduledoc false
    use Ring

    @impl true
    def handle_call(_partition, _key, :work, state),
      do: {:reply, Support.Parity.Exclusive.record(:ring), state}
  end

  def start_link(argument), do: Supervisor.start_link(__MODULE__, argument)

  @impl true
  def init(_argument) do
    :ets.new(__MODULE__, [:named_table, :public])
    options = &[cluster: Parity, name: &1]

    children = [
      {Worker, :name},
      {Singleton, [child: {Worker, :singleton}] ++ options.("singleton")},
      {Pool, [child: {Worker, :pool}, replicas: 1] ++ options.("pool")},
      {Ring, [partitions: 1, handler: {Partition, nil}] ++ options.("ring")},
      {DynamicSupervisor, options.("supervisor")},
      Supervisor.child_spec({Task, &call_ring/0}, id: :ring_caller),
      Supervisor.child_spec({Task, fn -> Lock.trans(Parity, "lock", fn -> work(:lock) end) end},
        id: :lock
      )
    ]

    Supervisor.init(children, strategy: :one_for_one)
  end

  @doc "Returns `{feature, pid, first, last}` for each holder, with times in microseconds."
  def log,
    do:
      for(
        {{feature, pid}, first, last} <- :ets.tab2list(__MODULE__),
        do: {feature, pid, first, last}
      )

  @doc false
  def record(feature) do
    {key, now} = {{feature, self()}, System.os_time(:microsecond)}
    :ets.insert_new(__MODULE__, {key, now, now}) or :ets.update_element(__MODULE__, key, {3, now})
    @step
  end

  @doc false
  def work(feature) do
    Process.sleep(record(feature))
    work(feature)
  end

  defp call_ring do
    Ring.call({Parity, "ring"}, 1, :work, 500)
    Process.sleep(@step)
    call_ring()
  end
end
