defmodule Tiebeam.RustService.Channel.Admission do
  @moduledoc false
  # Decides when a request may cross the channel. Each method has one queue, in order of arrival,
  # and one budget for the bytes that the service has not started. A burst thus waits here, where
  # it shares its callers' binaries, and delays no other method.
  #
  # A small request within the first half of the budget counts until its reply, which needs no
  # further message. The service reports the start of all others, so that calls which run for long
  # cannot use up the budget.

  alias Tiebeam.RustService.Channel.{Frame, Uploads}

  require Uploads

  # `unstarted` maps the id of an admitted request to its size. `held` maps the other ids to
  # `%{position, frame, signals}`, and `bytes` is the size of those.
  defstruct methods: %{}, unstarted: %{}, held: %{}, bytes: 0

  @type t :: %__MODULE__{}
  @type id :: pos_integer

  @typedoc "An admitted request, the signals that follow it, and whether its start is awaited."
  @type admitted :: {id, Frame.encoded(), [Frame.encoded()], report? :: boolean}

  # `queue` maps positions to held ids. `upload` is an admitted request that is not completely
  # written, and which a small one would overtake.
  @idle %{calls: 0, unstarted: 0, upload: nil, queue: nil}

  # A method gets no further request while this many bytes of them have not started. It has the
  # next one ready when a thread becomes free.
  @max_unstarted 2 * 1_048_576

  # The service's default for `:max_calls`. It cannot count the calls that wait here.
  @max_calls 10_000

  @doc "Adds a request."
  @spec put(t, id, atom, Frame.encoded(), max_calls :: pos_integer | nil) ::
          {admitted | :held | :overloaded, t}
  def put(admission, id, function, {_binaries, size} = frame, max_calls) do
    method = Map.get(admission.methods, function, @idle)
    method = %{method | calls: method.calls + 1}

    cond do
      method.queue == nil and open?(method) ->
        admit(admission, function, method, id, frame, [])

      method.calls > (max_calls || @max_calls) ->
        {:overloaded, admission}

      true ->
        position = System.unique_integer([:monotonic])
        queue = :gb_trees.insert(position, id, method.queue || :gb_trees.empty())
        held = Map.put(admission.held, id, %{position: position, frame: frame, signals: []})
        admission = %{admission | held: held, bytes: admission.bytes + size}
        {:held, put_method(admission, function, %{method | queue: queue})}
    end
  end

  @doc "Queues a signal behind its held request."
  @spec put_signal(t, id, Frame.encoded()) :: t
  def put_signal(admission, id, signal),
    do: update_in(admission.held[id].signals, &(&1 ++ [signal]))

  @doc "Admits the oldest held request of a method, if it may cross now."
  @spec take(t, atom) :: {admitted, t} | nil
  def take(admission, function) do
    method = Map.get(admission.methods, function, @idle)

    if method.queue && open?(method) do
      {_position, id} = :gb_trees.smallest(method.queue)
      %{frame: frame, signals: signals} = admission.held[id]
      {admission, method} = dequeue(admission, method, id)
      admit(admission, function, method, id, frame, signals)
    end
  end

  @doc "Records that no request can overtake the method's large one any more."
  @spec uploaded(t, atom) :: t
  def uploaded(admission, function), do: put_in(admission.methods[function].upload, nil)

  @doc "Returns the bytes of a request to the budget."
  @spec started(t, id, atom) :: t
  def started(admission, id, function) do
    {admission, method} = refund(admission, admission.methods[function], id)
    put_method(admission, function, method)
  end

  @doc "Forgets a call that has finished or been cancelled."
  @spec drop(t, id, atom) :: t
  def drop(%{methods: methods} = admission, id, function) when is_map_key(methods, function) do
    {admission, method} =
      if is_map_key(admission.held, id),
        do: dequeue(admission, methods[function], id),
        else: refund(admission, methods[function], id)

    upload = if method.upload != id, do: method.upload
    put_method(admission, function, %{method | calls: method.calls - 1, upload: upload})
  end

  def drop(admission, _id, _function), do: admission

  defp open?(method), do: method.upload == nil and method.unstarted < @max_unstarted

  defp admit(admission, function, method, id, {_binaries, size} = frame, signals) do
    upload = if Uploads.is_large(size), do: id
    method = %{method | unstarted: method.unstarted + size, upload: upload}
    report? = upload != nil or 2 * method.unstarted > @max_unstarted
    admission = %{admission | unstarted: Map.put(admission.unstarted, id, size)}
    {{id, frame, signals, report?}, put_method(admission, function, method)}
  end

  defp refund(admission, method, id) do
    {size, unstarted} = Map.pop(admission.unstarted, id, 0)
    {%{admission | unstarted: unstarted}, %{method | unstarted: method.unstarted - size}}
  end

  defp dequeue(admission, method, id) do
    {%{position: position, frame: {_binaries, size}}, held} = Map.pop!(admission.held, id)
    queue = if :gb_trees.size(method.queue) > 1, do: :gb_trees.delete(position, method.queue)
    {%{admission | held: held, bytes: admission.bytes - size}, %{method | queue: queue}}
  end

  defp put_method(admission, function, %{calls: 0}),
    do: %{admission | methods: Map.delete(admission.methods, function)}

  defp put_method(admission, function, method),
    do: %{admission | methods: Map.put(admission.methods, function, method)}
end
