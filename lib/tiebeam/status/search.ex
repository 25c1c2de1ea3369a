defmodule Tiebeam.Status.Search do
  @moduledoc false
  # Search and pagination over names, locks and all kinds of work. The core decides what
  # matches, in `native/tiebeam_core/src/search.rs`.

  alias Tiebeam.{Codec, Native, Table}
  alias Tiebeam.Registry.Reads.Scan
  alias Tiebeam.Status.{Failing, JSON, Names}

  @page_size 25

  # Number of matches that are sorted at a time.
  @chunk 10_000

  # In sort order. The rarer kinds come first, so that many names cannot bury them.
  @kinds ~w(unowned supervisor ring pool state_machine singleton lock failing child name)a

  @type kind ::
          (:unowned | :supervisor | :ring | :pool | :state_machine)
          | :singleton
          | :lock
          | :failing
          | :child
          | :name

  @spec kinds :: [kind, ...]
  def kinds, do: @kinds

  @doc """
  Finds the rows whose scope, name, node or reason matches `search`. Without a `kind`, a blank search lists
  the names, and any other covers all kinds. `page` is one-based and clamped. Linear in the number
  of rows.
  """
  @spec page(Tiebeam.name(), binary, kind | nil, non_neg_integer) :: JSON.t()
  def page(cluster, search, kind, page) do
    {count, rows} = first(cluster, Native.search_new(search), kind, max(page, 1) * @page_size)
    pages = max(div(count + @page_size - 1, @page_size), 1)
    page = page |> max(1) |> min(pages)
    list = rows |> Enum.drop((page - 1) * @page_size) |> Enum.map(&to_map/1)
    %{count: count, page: page, pages: pages, list: list}
  end

  @doc "Returns the first `limit` names in order."
  @spec names(Tiebeam.name(), pos_integer) :: [JSON.t()]
  def names(cluster, limit) do
    {_count, rows} = first(cluster, nil, :name, limit)
    Enum.map(rows, &to_map/1)
  end

  # Returns the number of matches, and the first `limit` of them in order.
  defp first(cluster, nil, nil, limit), do: first(cluster, nil, :name, limit)

  defp first(cluster, query, kind, limit) do
    cluster
    |> rows(kind)
    |> Stream.transform(%{}, &match(&1, &2, query))
    |> Stream.chunk_every(@chunk)
    |> Enum.reduce({0, []}, fn chunk, {count, rows} ->
      {count + length(chunk), chunk |> Enum.sort() |> :lists.merge(rows) |> Enum.take(limit)}
    end)
  end

  # Streams `{{kind, scope, node}, name}`. Many rows share the first element, their place. Work that
  # has failed has its reason as a third element.
  defp rows(cluster, nil),
    do: Stream.concat(Enum.map([:name, :lock, :failing], &rows(cluster, &1)) ++ [work(cluster)])

  defp rows(cluster, :name) do
    Stream.map(Scan.names(cluster, :application), fn {scope, name, pid, _meta} ->
      {{:name, scope, node(pid)}, name}
    end)
  end

  defp rows(cluster, :lock),
    do: for({name, node, _token} <- Scan.locks(cluster), do: {{:lock, nil, node}, name})

  # Partitions or workers that fail alike are one row.
  defp rows(cluster, :failing) do
    for {kind, name, id, node, %{reason: reason}} <- Failing.entries(cluster), uniq: true do
      {scope, name} = if kind == :child, do: {name, id}, else: {kind, name}
      {{:failing, scope, node}, name, Native.printable(reason)}
    end
  end

  defp rows(cluster, kind), do: Stream.filter(work(cluster), &match?({^kind, _, _}, elem(&1, 0)))

  defp work(cluster) do
    singletons =
      for {name, node, _token} <- Scan.claims(cluster, :singleton),
          not match?({kind, _, slot} when kind in [:ring, :pool] and is_integer(slot), name),
          do: {{:singleton, nil, node}, name}

    Scan.names(cluster, :internal)
    |> Stream.map(fn {scope, name, pid, _meta} -> internal(scope, name, node(pid)) end)
    |> Stream.reject(&is_nil/1)
    |> Stream.concat(singletons ++ participants(cluster) ++ unowned(cluster) ++ machines(cluster))
  end

  defp participants(cluster) do
    for {:default, {:tiebeam, kind, name}, node, metadata} <- Scan.internal_members(cluster),
        kind in [:ring, :pool] do
      kind = if match?(%{reservations: true}, metadata), do: :supervisor, else: kind
      {{kind, nil, node}, name}
    end
  end

  defp unowned(cluster) do
    for work <- Table.Status.get(cluster).unowned,
        {:ok, name} <- [Codec.decode(work.name)],
        do: {{:unowned, work.kind, nil}, name}
  end

  defp machines(cluster) do
    for it <- Table.Machines.list(cluster),
        do: {{:state_machine, nil, node()}, it.name, it.failure}
  end

  defp internal(:tiebeam_children, {supervisor, id}, node), do: {{:child, supervisor, node}, id}
  defp internal(:default, {:tiebeam, :singleton, name}, node), do: {{:singleton, nil, node}, name}
  defp internal(_scope, _name, _node), do: nil

  defp match({place, name}, places, query), do: match({place, name, nil}, places, query)

  defp match({place, name, reason}, places, query) when is_map_key(places, place) do
    {rank, scope, node, matches?} = places[place]
    name = Names.text(name)
    matches? = matches? or matches?(query, name) or matches?(query, reason)
    {if(matches?, do: [{rank, scope, name, node, reason}], else: []), places}
  end

  defp match({{kind, scope, node} = place, _name, _reason} = row, places, query) do
    rank = Enum.find_index(@kinds, &(&1 == kind))
    scope = if kind in [:unowned, :failing, :child, :name], do: Names.text(scope)
    node = node && Atom.to_string(node)
    matches? = matches?(query, node) or matches?(query, scope)
    match(row, Map.put(places, place, {rank, scope, node, matches?}), query)
  end

  defp matches?(nil, _text), do: true
  defp matches?(query, text), do: text != nil and Native.search_matches?(query, text)

  defp to_map({rank, scope, name, node, reason}) do
    row = %{kind: Enum.at(@kinds, rank), scope: scope, name: name, node: node}
    if reason, do: Map.put(row, :reason, reason), else: row
  end
end
