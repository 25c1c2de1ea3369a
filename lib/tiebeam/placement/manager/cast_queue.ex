defmodule Tiebeam.Placement.Manager.CastQueue do
  @moduledoc false
  # The casts that a ring has accepted and not started. They are in a table of the manager, so they
  # outlast a partition's process, which only gets a *pointer* for each.
  #
  # A row is `{{slot, origin, number}, key, request}`. The casts of a previous owner sort first.

  import Tiebeam.OTP, only: :macros

  # The elements of a runner's cell: whether a cast is running, and the generation of valid
  # pointers.
  @running 1
  @generation 2

  @typedoc "`nil` until the first cast."
  @type t :: :ets.tid() | nil
  @type id :: {slot :: non_neg_integer, :fetched | :own, integer}
  @type cast :: {key :: term, request :: term}

  @typedoc "What a manager shares with one runner."
  @type cell :: {:atomics.atomics_ref(), generation :: non_neg_integer}
  @type pointer :: {__MODULE__, :ets.tid(), id, cell}

  @spec new() :: :ets.tid()
  def new, do: :ets.new(__MODULE__, [:ordered_set, :public, write_concurrency: true])

  @spec insert(:ets.tid(), non_neg_integer, :fetched | :own, cast) :: id
  def insert(table, slot, origin, {key, request}) do
    id = {slot, origin, :erlang.unique_integer([:monotonic])}
    :ets.insert(table, {id, key, request})
    id
  end

  @spec ids(t, non_neg_integer) :: [id]
  def ids(nil, _slot), do: []

  def ids(table, slot),
    do: :ets.select(table, [{{{slot, :_, :_}, :_, :_}, [], [{:element, 1, :"$_"}]}])

  @spec any?(t, non_neg_integer) :: boolean
  def any?(table, slot), do: table != nil and first(table, slot) != nil

  # A number sorts before an atom.
  defp first(table, slot) do
    case :ets.next(table, {slot, 0, 0}) do
      {^slot, _origin, _number} = id -> id
      _other -> nil
    end
  end

  @doc "Removes a slot's oldest casts, until they have a size of `bytes`."
  @spec take(t, non_neg_integer, bytes :: integer) :: [cast]
  def take(table, slot, bytes) do
    case table != nil and bytes > 0 and first(table, slot) do
      id when is_tuple(id) ->
        casts = for {_id, key, request} <- :ets.take(table, id), do: {key, request}
        casts ++ take(table, slot, bytes - :erlang.external_size(casts))

      _none ->
        []
    end
  end

  @doc "Removes a slot's casts, and returns their number."
  @spec delete(t, non_neg_integer) :: non_neg_integer
  def delete(nil, _slot), do: 0
  def delete(table, slot), do: :ets.select_delete(table, [{{{slot, :_, :_}, :_, :_}, [], [true]}])

  # ---- between the manager and a runner

  @spec new_cell() :: cell
  def new_cell, do: {:atomics.new(2, []), 0}

  @spec send_pointer(runner :: pid, :ets.tid(), id, cell) :: term
  def send_pointer(runner, table, id, cell),
    do: send(runner, gen_cast({__MODULE__, table, id, cell}))

  @spec running(cell) :: 0 | 1
  def running({atomics, _generation}), do: :atomics.get(atomics, @running)

  @doc "Makes the runner leave the casts of its pointers in the table. Returns a cell for new ones."
  @spec cut_off(cell) :: cell
  def cut_off({atomics, _generation}), do: {atomics, :atomics.add_get(atomics, @generation, 1)}

  # ---- in the runner

  @doc "Passes a pointer's cast to `handle`. Returns `skipped` if the next owner gets the cast."
  @spec run(pointer, result, (non_neg_integer, key :: term, request :: term -> result)) :: result
        when result: term
  def run({__MODULE__, table, {slot, _origin, _number} = id, cell}, skipped, handle) do
    {atomics, generation} = cell

    case :atomics.get(atomics, @generation) == generation and :ets.take(table, id) do
      [{_id, key, request}] ->
        # A runner that serves again gets new pointers.
        Process.delete(__MODULE__)
        :atomics.put(atomics, @running, 1)
        result = handle.(slot, key, request)
        :atomics.put(atomics, @running, 0)
        result

      [] ->
        Process.delete(__MODULE__)
        skipped

      false ->
        Process.put(__MODULE__, :skipped)
        skipped
    end
  end

  @doc "Returns whether the calling runner has skipped a cast, which no call may overtake."
  @spec skipped?() :: boolean
  def skipped?, do: Process.get(__MODULE__) == :skipped
end
