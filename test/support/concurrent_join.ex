defmodule Support.ConcurrentJoin do
  @moduledoc """
  Runs rounds in which four nodes connect simultaneously. A seed determines their name order,
  kinds, connections and delays in microseconds. Each node registers a unique name and a
  conflicting one.
  """
  import ExUnit.Assertions
  alias Support.{Mesh, OsProcess, Target}

  @doc "Returns the seed of this run, and its random state. Set `TIEBEAM_SEED` to repeat a run."
  def seed do
    seed =
      "TIEBEAM_SEED" |> System.get_env("#{ExUnit.configuration()[:seed]}") |> String.to_integer()

    {seed, :rand.seed_s(:exsss, seed)}
  end

  @doc """
  Runs rounds with the kinds of nodes that `kinds` draws: a function from a random state to four
  kinds and a random state.
  """
  def rounds(number, kinds) do
    {seed, random} = seed()

    Enum.reduce(1..number, random, fn round, random ->
      {drawn, random} = draw(kinds, random)

      run(
        drawn,
        "round #{round} of #{number}, replay with TIEBEAM_SEED=#{seed}: #{inspect(drawn)}"
      )

      random
    end)
  end

  defp draw(kinds, random) do
    {prefixes, random} = shuffle(["a", "k", "s", "z"], random)
    {kinds, random} = kinds.(random)

    # Each node dials, or is dialled by, one of the nodes before it. Then there are four
    # additional dials.
    {tree, random} =
      Enum.map_reduce(1..3, random, fn index, random ->
        {other, random} = :rand.uniform_s(index, random)
        {coin, random} = :rand.uniform_s(random)
        {if(coin < 0.5, do: {index, other - 1}, else: {other - 1, index}), random}
      end)

    {more, random} =
      Enum.map_reduce(1..4, random, fn _, random ->
        {from, random} = :rand.uniform_s(4, random)
        {offset, random} = :rand.uniform_s(3, random)
        {{from - 1, rem(from - 1 + offset, 4)}, random}
      end)

    {dials, random} =
      Enum.map_reduce(tree ++ more, random, fn dial, random ->
        {delay, random} = :rand.uniform_s(50_000, random)
        {{dial, delay}, random}
      end)

    {%{nodes: Enum.zip(kinds, prefixes), dials: dials}, random}
  end

  @doc "Returns a random element."
  def one_of(all, random) do
    {index, random} = :rand.uniform_s(length(all), random)
    {Enum.at(all, index - 1), random}
  end

  @doc "Returns the elements in a random order."
  def shuffle(all, random) do
    {keyed, random} =
      Enum.map_reduce(all, random, fn item, random ->
        {key, random} = :rand.uniform_s(random)
        {{key, item}, random}
      end)

    {keyed |> Enum.sort() |> Enum.map(&elem(&1, 1)), random}
  end

  defp run(%{nodes: nodes, dials: dials}, label) do
    targets = for {kind, prefix} <- nodes, do: Target.start_unready(kind, prefix: prefix)
    Enum.each(targets, &Target.await_ready/1)

    for {target, index} <- Enum.with_index(targets),
        do: {:yes, _} = Target.on(target, :global_register, [{:own, index}])

    # All four nodes register this name.
    for target <- targets, do: {:yes, _} = Target.on(target, :global_register, [:same])

    tasks =
      for {{from, to}, delay} <- dials do
        Task.async(fn ->
          Process.sleep(div(delay, 1000))
          Mesh.dial(Enum.at(targets, from), Enum.at(targets, to))
        end)
      end

    Task.await_many(tasks, 120_000)

    try do
      Mesh.await_joined(targets, 30_000)
    rescue
      error in ExUnit.AssertionError -> flunk("#{label}\n#{error.message}")
    end

    names = Mesh.names(hd(targets))

    assert names |> Map.keys() |> Enum.sort() == [
             :same,
             {:own, 0},
             {:own, 1},
             {:own, 2},
             {:own, 3}
           ],
           label

    for target <- targets,
        do: refute(Mesh.warned?(target), "#{label}\n#{target.node} has removed a node")

    for target <- targets, do: OsProcess.kill(target.process)
  end
end
