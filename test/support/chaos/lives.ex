defmodule Support.Chaos.Lives do
  @moduledoc """
  Checks the histories of `Support.Chaos.Cart`s without voters against the guarantee in
  "Distributing work". The users are on one node, and each step stops, cuts off or pauses the other.

  `carts` is the model: the state of each id's current life, or `nil` between two lives.
  """

  import ExUnit.Assertions
  import Support.Eventually
  import Tiebeam.Test, except: [eventually: 1, eventually: 2]

  alias Support.Chaos.{Cart, Hook}
  alias Tiebeam.{DynamicSupervisor, Placement, Ring}

  @cluster __MODULE__
  @supervisor {@cluster, :carts}
  @restarts [:permanent, :transient, :temporary]

  defstruct [:home, :other, :ebin, carts: %{}]

  def steps, do: [:deploy, :netsplit, :pause]

  @doc "Starts the nodes and the carts. With `ebin`, the nodes run another build of the package."
  def start(ebin) do
    lives = add_other(%__MODULE__{home: start_server(ebin, []), ebin: ebin})
    play(lives, ids(:handoff, 150), fn _id -> [write()] end)
  end

  @doc "Replaces a node while its carts are used. Each life starts empty once, and moves once."
  def deploy(%{home: home, other: other} = lives) do
    call(home, Cart, :take_starts, [])
    ending = Enum.take_random(live(lives), div(map_size(lives.carts), 2))
    scripts = for id <- ending, do: {id, [{:think, Enum.random(0..1_500)} | next_life(id)]}
    users = Task.async(fn -> history(home, scripts) end)
    stop_node(other)
    later = lives |> check(Task.await(users, :infinity)) |> read_all()

    starts = call(home, Cart, :take_starts, [])
    assert for({id, {life, 0}} <- starts, match?({^life, _}, lives.carts[id]), do: id) == []
    assert starts -- Enum.uniq(starts) == []
    later |> add_other() |> read_all()
  end

  @doc "Originals end and start again beside their idle copies, and copies beside their originals."
  def netsplit(%{home: home, other: other} = lives) do
    # A cart without a handoff survives only in a partition that stays.
    plain = Enum.filter(ids(:plain, 10), &call(home, Ring, :owns?, [@supervisor, &1]))
    lives = lives |> play(plain, fn _id -> [write()] end) |> await_stable()
    {near, beyond} = Enum.split_with(live(lives), &call(home, Ring, :owns?, [@supervisor, &1]))
    partition(other, home)
    for server <- [home, other], do: eventually(fn -> settled?(server, [server]) end)

    history(home, for({:transient, _, _} = id <- beyond, do: {id, [:finish, write()]}))
    unseen = ids(:handoff, 10)
    lives = lives |> play(near, &next_life/1) |> play(unseen, fn _id -> [write()] end)
    heal([home, other])

    lives
    |> check(history(other, for(id <- unseen, do: {id, [:read]})))
    |> await_stable()
    |> read_all()
    |> remove(plain)
  end

  @doc "Carts that cannot move start while the partitions of a paused node have failed over."
  def pause(%{home: home, other: other} = lives) do
    plain = ids(:plain, 10)
    {near, beyond} = Enum.split_with(plain, &call(home, Ring, :owns?, [@supervisor, &1]))
    scripts = for id <- beyond, do: {id, [write()]}
    call(home, Cart, :take_starts, [])
    pause_node(other)
    eventually(fn -> length(call(home, Ring, :owned, [@supervisor])) == 256 end)
    users = Task.async(fn -> history(home, scripts) end)
    lives = play(lives, near, fn _id -> [write(), {:think, 500}, write()] end)
    resume_node(other)

    lives = lives |> check(Task.await(users, :infinity)) |> await_stable() |> read_all()
    assert for({id, _state} <- call(home, Cart, :take_starts, []), do: id) -- plain == []
    remove(lives, plain)
  end

  # ---- histories

  defp ids(kind, count),
    do:
      for(restart <- @restarts, _ <- 1..count, do: {restart, kind, :rand.uniform(1_000_000_000)})

  defp live(lives), do: for({id, {_life, _writes}} <- Enum.sort(lives.carts), do: id)
  defp write, do: {:write, System.unique_integer([:positive, :monotonic])}

  defp next_life({restart, _kind, _number}) do
    ending = if restart == :permanent, do: :terminate, else: Enum.random([:finish, :terminate])
    Enum.take([ending, write(), write(), ending, write()], Enum.random([1, 2, 3, 5]))
  end

  defp read_all(lives), do: play(lives, Map.keys(lives.carts), fn _id -> [:read] end)

  defp remove(lives, ids),
    do: play(lives, Enum.filter(ids, &lives.carts[&1]), fn _id -> [:terminate] end)

  defp play(lives, ids, script),
    do: check(lives, history(lives.home, for(id <- ids, do: {id, script.(id)})))

  defp history(server, scripts), do: call(server, Cart, :play, [@supervisor, scripts], 120_000)

  defp check(lives, histories) do
    for {id, history} <- histories, {operation, result} <- history, reduce: lives do
      lives ->
        {expected, state} = model(operation, lives.carts[id])

        assert result == expected,
               "#{inspect(id)}: expected #{inspect(expected)} for #{inspect(operation)} in #{inspect(history)}"

        put_in(lives.carts[id], state)
    end
  end

  defp model({:think, _milliseconds}, state), do: {:ok, state}
  defp model({:write, life}, nil), do: {{:ok, {life, 1}}, {life, 1}}
  defp model({:write, _next}, {life, writes}), do: {{:ok, {life, writes + 1}}, {life, writes + 1}}
  defp model(_operation, nil), do: {{:error, :not_found}, nil}
  defp model(:read, state), do: {{:ok, state}, state}
  defp model(:finish, state), do: {{:ok, state}, nil}
  defp model(:terminate, _state), do: {:ok, nil}

  # ---- nodes

  defp start_server(ebin, join) do
    options = [consistency: :eventual, rebalance: false, unresponsive_timeout: 600_000]

    children = [
      Cart.recorder(),
      {Tiebeam, name: @cluster, join: join},
      {DynamicSupervisor, [cluster: @cluster, name: :carts] ++ options}
    ]

    start_node(prefix: "server", args: if(ebin, do: ["-pa", ebin], else: []), children: children)
  end

  defp add_other(%{home: home} = lives) do
    eventually(fn -> settled?(home, [home]) end)
    other = start_server(lives.ebin, [home.node])
    eventually(fn -> other.node in call(home, Ring, :members, [@supervisor]) end)
    call(home, Placement, :rebalance, [{@cluster, {:supervisor, :carts}}])
    eventually(fn -> length(call(other, Ring, :owned, [@supervisor])) == 128 end)
    await_stable(%{lives | other: other})
  end

  # Each cart has one process, on its owner, and no state is on its way.
  defp await_stable(lives) do
    servers = [lives.home, lives.other]
    children = &Enum.sort(call(&1, DynamicSupervisor, :children, [@supervisor]))

    eventually(fn ->
      Enum.all?(servers, &settled?(&1, servers)) and
        children.(lives.home) == children.(lives.other)
    end)

    lives
  end

  defp settled?(server, servers),
    do: call(server, __MODULE__, :settled_with?, [Enum.sort(for it <- servers, do: it.node)])

  @doc false
  def settled_with?(nodes) do
    children = DynamicSupervisor.children(@supervisor)
    local = for {_id, pid} <- children, is_pid(pid) and node(pid) == node(), do: pid
    running = Enum.filter(Process.list(), &(Tiebeam.OTP.initial_call(&1) == {Cart, :init, 1}))

    Ring.members(@supervisor) == nodes and not Ring.rebalancing?(@supervisor) and
      running -- local == [] and not Hook.pending_states?(@supervisor) and
      Enum.all?(children, fn {id, pid} ->
        is_pid(pid) and node(pid) == Ring.node_for(@supervisor, id)
      end)
  end
end
