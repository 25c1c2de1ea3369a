defmodule Tiebeam.GlobalRegistry.Match do
  @moduledoc false
  # Runs match specifications against the entries of a `Tiebeam.GlobalRegistry`. As in Elixir's
  # `Registry`, `:"$_"` is `{key, {pid, value}}`.

  alias Tiebeam.Registry.View
  alias Tiebeam.Registry.Reads.Selection

  # `{key, {pid, value}}`, built from the `{key, pid, value}` of `Tiebeam.Registry.select/3`.
  @entry {{{:element, 1, :"$_"}, {{{:element, 2, :"$_"}, {:element, 3, :"$_"}}}}}

  # The process in `{key, {pid, value}}`.
  @pid {:element, 1, {:element, 2, :"$_"}}

  @doc "Returns a predicate that matches the value in `{pid, value}`."
  @spec matcher(key :: term, pattern :: term, guards :: list) :: ({pid, term} -> boolean)
  def matcher(key, pattern, guards) do
    compiled = :ets.match_spec_compile([{{:_, {:_, pattern}}, guards, [true]}])
    &(:ets.match_spec_run([{key, &1}], compiled) != [])
  end

  @spec select(View.t(), spec :: list) :: [term]
  def select(_view, []), do: []

  def select(%{kind: :unique, offline: nil} = view, spec) do
    Selection.compile!(spec)

    spec =
      for {head, guards, body} <- spec,
          do:
            {head, Selection.replace_whole(guards, @entry), Selection.replace_whole(body, @entry)}

    view.cluster |> Selection.select(spec, view.scope, :infinity) |> View.ensure_current!(view)
  end

  def select(view, spec) do
    Selection.compile!(spec)

    case Selection.literal_names(spec) do
      {:ok, [key]} ->
        entries = for entry <- View.lookup(view, key), do: {key, entry}
        :ets.match_spec_run(entries, compile(spec))

      {:ok, keys} ->
        view |> View.entries(keys) |> run(compile_with_pids(spec)) |> Selection.listed()

      :error ->
        compiled = compile_with_pids(spec)
        view |> View.flat_map_entries(&run(&1, compiled)) |> Selection.listed()
    end
  end

  defp run(entries, compiled),
    do: :ets.match_spec_run(for({key, pid, value} <- entries, do: {key, {pid, value}}), compiled)

  # Each result becomes `{pid, result}`, so only matches are checked for exits.
  defp compile_with_pids(spec),
    do:
      compile(
        for {head, guards, body} <- spec, do: {head, guards, Selection.with_pid(body, @pid)}
      )

  defp compile(spec) do
    :ets.match_spec_compile(
      for {{key, pid, value}, guards, body} <- spec,
          do: {{key, {pid, value}}, guards, body}
    )
  end
end
