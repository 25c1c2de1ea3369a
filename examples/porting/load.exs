defmodule Load do
  @moduledoc "Calls `MyApp.Pricing` from 16 processes without a pause, and checks every reply."

  @counters [elixir: 1, rust: 2, failed: 3]

  def start do
    load = :counters.new(length(@counters), [])

    for _ <- 1..16 do
      spawn_link(fn ->
        Logger.metadata(traceparent: "00-#{random_hex(16)}-#{random_hex(8)}-01")
        loop(load)
      end)
    end

    load
  end

  @doc "Returns the number of calls so far that `:elixir` or `:rust` served, or that `:failed`."
  def count(load, outcome), do: :counters.get(load, @counters[outcome])

  def calls(load), do: count(load, :elixir) + count(load, :rust) + count(load, :failed)

  defp loop(load) do
    :counters.add(load, @counters[call(:rand.uniform(1_000))], 1)
    loop(load)
  end

  defp call(count) do
    cents = 320 * count - 50

    case MyApp.Pricing.total(%MyApp.Order{cents: 320, count: count, discount: 50}) do
      {:ok, {^cents, node}} ->
        if node == node(), do: :elixir, else: :rust

      other ->
        IO.inspect(other, label: "failed")
        :failed
    end
  end

  defp random_hex(bytes), do: Base.encode16(:crypto.strong_rand_bytes(bytes), case: :lower)
end
