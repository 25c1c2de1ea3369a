defmodule Tiebeam.Status.Names do
  @moduledoc false
  # Search and pagination over the application's names in all scopes.

  alias Tiebeam.Registry.Scan
  alias Tiebeam.Status.JSON

  @page_size 25

  # Maximum length of a displayed name, in characters.
  @max_text 256

  # Number of matches that are sorted at a time.
  @chunk 10_000

  @doc """
  Finds the names whose scope, name or node contains `search`, ignoring ASCII case. `page` is
  one-based and clamped. Linear in the number of names.
  """
  @spec page(Tiebeam.name(), binary, non_neg_integer) :: JSON.t()
  def page(cluster, search, page) do
    {count, rows} = first(cluster, search, max(page, 1) * @page_size)
    pages = max(div(count + @page_size - 1, @page_size), 1)
    page = page |> max(1) |> min(pages)
    %{count: count, page: page, pages: pages, list: Enum.drop(rows, (page - 1) * @page_size)}
  end

  @doc "Returns the number of matches, and the first `limit` of them in order."
  @spec first(Tiebeam.name(), binary, pos_integer) :: {non_neg_integer, [JSON.t()]}
  def first(cluster, search, limit) do
    search = String.downcase(search, :ascii)

    {count, rows} =
      Scan.names(cluster, :application)
      |> Stream.map(fn {scope, name, pid, _meta} -> [text(scope), text(name), "#{node(pid)}"] end)
      |> Stream.filter(&matches?(&1, search))
      |> Stream.chunk_every(@chunk)
      |> Enum.reduce({0, []}, fn chunk, {count, rows} ->
        {count + length(chunk), chunk |> Enum.sort() |> :lists.merge(rows) |> Enum.take(limit)}
      end)

    {count, for([scope, name, node] <- rows, do: %{scope: scope, name: name, node: node})}
  end

  @doc "Formats a name in Elixir syntax."
  @spec text(term) :: String.t()
  def text(name) do
    text = inspect(name, limit: @max_text, printable_limit: @max_text)

    if byte_size(text) > @max_text and String.length(text) > @max_text,
      do: String.slice(text, 0, @max_text) <> "...",
      else: text
  end

  defp matches?(_fields, ""), do: true

  defp matches?(fields, search),
    do: Enum.any?(fields, &String.contains?(String.downcase(&1, :ascii), search))
end
