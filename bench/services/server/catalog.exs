# The server that `main.rs` ports.

[
  defmodule Bench.Product do
    defstruct [:id, :name, :cents]
  end,
  defmodule Bench.Offer do
    defstruct [:id, :name, :cents, :shipping, :tax, :sold_out]
  end,
  defmodule Bench.Catalog do
    use GenServer

    def start_link(options), do: GenServer.start_link(__MODULE__, nil, options)

    @impl true
    def init(nil), do: {:ok, nil}

    @impl true
    def handle_call({:discount, products}, _from, nil),
      do: {:reply, Enum.map(products, &%{&1 | cents: div(&1.cents * 9, 10)}), nil}

    def handle_call({:rank, query, products}, _from, nil),
      do: {:reply, Enum.sort_by(products, &distance(query, &1.name)), nil}

    def handle_call({:cheapest, offers}, _from, nil) do
      available = Enum.reject(offers, & &1.sold_out)
      offer = Enum.min_by(available, &(&1.cents + (&1.shipping || 0) + (&1.tax || 0)))
      {:reply, [struct(Bench.Product, id: offer.id, name: offer.name, cents: offer.cents)], nil}
    end

    # The Levenshtein distance between the bytes of two strings.
    defp distance(query, name), do: rows(query, name, Enum.to_list(0..byte_size(name)))

    defp rows(<<>>, _name, row), do: List.last(row)

    defp rows(<<wanted, query::binary>>, name, [first | above]),
      do: rows(query, name, [first + 1 | row(name, wanted, above, first, first + 1)])

    defp row(<<>>, _wanted, [], _diagonal, _left), do: []

    defp row(<<found, name::binary>>, wanted, [up | above], diagonal, left) do
      replaced = if found == wanted, do: diagonal, else: diagonal + 1
      cell = min(replaced, min(up, left) + 1)
      [cell | row(name, wanted, above, up, cell)]
    end
  end
]
