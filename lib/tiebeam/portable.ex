defmodule Tiebeam.Portable do
  @moduledoc false
  # Finds values that work only on the VM that created them. Their external term format is valid,
  # so they would be stored, and fail only on another node or after a restart.
  #
  # Pids and plain references are portable: they identify the same thing everywhere. OTP has no
  # documented test for a reference to a resource, so each kind of resource is probed for. Other
  # NIF resources are found only in a struct's field `:resource`, which is Rustler's convention.

  @advice %{
    regex: {"a compiled Regex", "store its source, and compile that where it is used"},
    pattern: {"a compiled binary pattern", "store the binaries that it was compiled from"},
    table: {"an ETS table", "store its contents or its name"},
    atomics: {"an :atomics or :counters array", "store its values"},
    port: {"a port or socket", "store what is needed to open it"},
    file: {"a raw file handle", "store its path"},
    resource: {"a NIF resource", "store what is needed to create it"}
  }

  # Maximum number of path segments in an error.
  @max_path 20

  @doc """
  Checks that a term works on any VM. The error names the first value that does not, and its path:
  the keys of maps and keyword lists, and the zero-based positions in other lists and in tuples.
  """
  @spec check(term) :: :ok | {:error, String.t()}
  def check(term) do
    case find(term) do
      nil ->
        :ok

      {kind, path} ->
        {what, advice} = Map.fetch!(@advice, kind)
        shown = inspect(path, limit: @max_path, printable_limit: 60, charlists: :as_lists)
        at = if path == [], do: "", else: " at path #{shown}"
        {:error, "#{what}#{at} works only on the VM that created it; #{advice}"}
    end
  end

  @doc "Like `check/1`, but raises `ArgumentError`. `subject` completes \"failed to store\"."
  @spec check!(term, subject :: String.t()) :: :ok
  def check!(term, subject) do
    with {:error, text} <- check(term),
         do: raise(ArgumentError, "failed to store #{subject}: #{text}")
  end

  defguardp is_leaf(term) when is_atom(term) or is_number(term) or is_bitstring(term)

  # The path is built on the way back, so a portable term does not pay for it.
  defp find(term) when is_leaf(term) or is_pid(term), do: nil
  defp find(list) when is_list(list), do: in_list(list, 0)
  defp find(port) when is_port(port), do: {:port, []}

  defp find(%{__struct__: Regex, re_pattern: pattern}),
    do: if(find(pattern), do: {:regex, []})

  defp find(%{__struct__: _module, resource: resource}) when is_reference(resource),
    do: {:resource, [:resource]}

  defp find(map) when is_map(map), do: in_map(:maps.next(:maps.iterator(map)))
  defp find({:re_pattern, _, _, _, code}) when is_reference(code), do: {:regex, []}
  defp find({:"$socket", socket}) when is_reference(socket), do: {:port, []}
  defp find({:file_descriptor, _module, %{handle: file}}) when is_reference(file), do: {:file, []}

  defp find({:file_descriptor, _module, {:file_descriptor, _, _} = wrapped}), do: find(wrapped)

  defp find({_tag, reference} = pair) when is_reference(reference) do
    cond do
      accepts?(&:counters.info/1, pair) -> {:atomics, []}
      accepts?(&:binary.match("x", &1), pair) -> {:pattern, []}
      true -> in_tuple(pair, 0)
    end
  end

  defp find(tuple) when is_tuple(tuple), do: in_tuple(tuple, 0)

  defp find(reference) when is_reference(reference) do
    cond do
      accepts?(&:ets.info(&1, :id), reference) -> {:table, []}
      accepts?(&:atomics.info/1, reference) -> {:atomics, []}
      true -> nil
    end
  end

  # A captured variable has no path of its own.
  defp find(function) when is_function(function) do
    {:env, captured} = Function.info(function, :env)
    with {kind, _path} <- find(captured), do: {kind, []}
  end

  defp find(_other), do: nil

  defp in_list([], _index), do: nil
  defp in_list([head | tail], index) when is_leaf(head), do: in_list(tail, index + 1)

  defp in_list([head | tail], index) do
    case {find(head), head} do
      {nil, _head} -> in_list(tail, index + 1)
      {{kind, [1 | path]}, {key, _value}} when is_atom(key) -> {kind, [key | path]}
      {found, _head} -> under(found, index)
    end
  end

  defp in_list(improper_tail, index), do: under(find(improper_tail), index)

  defp in_tuple(tuple, index) when index == tuple_size(tuple), do: nil

  defp in_tuple(tuple, index),
    do: under(find(elem(tuple, index)), index) || in_tuple(tuple, index + 1)

  defp in_map(:none), do: nil

  defp in_map({key, value, iterator}) do
    case find(key) do
      nil -> under(find(value), key) || in_map(:maps.next(iterator))
      {kind, _path} -> {kind, [key]}
    end
  end

  defp under(nil, _segment), do: nil
  defp under({kind, path}, segment), do: {kind, [segment | path]}

  defp accepts?(probe, term) do
    probe.(term) != :undefined
  rescue
    ArgumentError -> false
  end
end
