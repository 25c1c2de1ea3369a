defmodule Tiebeam.Correlation do
  @moduledoc """
  Tags messages with a correlation id, to follow a request through the logs of several nodes.

  The id is stored in the `Logger` metadata as `:correlation_id`. Assign it where a request enters
  the system. Wrapped messages then propagate it between nodes:

      Tiebeam.Correlation.begin()
      GenServer.call(orders, Tiebeam.Correlation.wrap({:place, order}))

  The receiver handles the message under that id, and can propagate it further:

      def handle_call(message, _from, state) do
        Tiebeam.Correlation.unwrap(message, fn
          {:place, order} ->
            Logger.info("an order")
            GenServer.cast(state.stock, Tiebeam.Correlation.wrap({:reserve, order.item}))
            {:reply, :ok, state}
        end)
      end

  Messages are wrapped only where you call `wrap/1`, so receivers that do not use this module see
  plain messages. A wrapped message is `{:"$tiebeam_correlated", id, message}`. In Rust it is
  `Correlated`, which provides a `tracing` span. The inner message may be a `Tiebeam.Message`. To
  show ids in the log, set `config :logger, :console, metadata: [:correlation_id]`.

  A new process, such as a `Task`, does not inherit the metadata, so pass it a wrapped message.
  """

  @typedoc "An id: a string of 1 to 64 bytes."
  @type id :: String.t()

  @typedoc "A message with an id."
  @type t :: {:"$tiebeam_correlated", id, message :: term}

  # Limited because the id appears in every log line.
  @max_bytes 64

  @doc """
  Sets and returns the caller's correlation id, generating one by default. Replaces any previous
  id, and `nil` clears it.

  To use an HTTP request id, call `Tiebeam.Correlation.begin(Logger.metadata()[:request_id])`
  after `Plug.RequestId`. Raises `ArgumentError` if the id is empty or longer than 64 bytes.

      iex> id = Tiebeam.Correlation.begin()
      iex> Tiebeam.Correlation.id() == id
      true
      iex> Tiebeam.Correlation.begin("order-7")
      "order-7"
  """
  @spec begin(id | nil) :: id | nil
  def begin(id \\ new()) do
    unless id == nil or id?(id),
      do:
        raise(
          ArgumentError,
          "expected the correlation id to be a string of 1 to #{@max_bytes} bytes, " <>
            "got: #{inspect(id)}"
        )

    Logger.metadata(correlation_id: id)
    id
  end

  @doc "Returns the id of the calling process, or `nil`."
  @spec id() :: id | nil
  def id, do: Logger.metadata()[:correlation_id]

  @doc """
  Wraps the message with the caller's id. Returns it unchanged if the caller has none.

      iex> Tiebeam.Correlation.begin("order-7")
      iex> Tiebeam.Correlation.wrap(:ship)
      {:"$tiebeam_correlated", "order-7", :ship}
  """
  @spec wrap(message) :: t | message when message: term
  def wrap(message) do
    id = id()
    if id?(id), do: {:"$tiebeam_correlated", id, message}, else: message
  end

  @doc """
  Calls `fun` with the unwrapped message under the message's id, and returns the result.

  The caller's previous id is restored afterwards. A message without an id is handled without one.

      iex> Tiebeam.Correlation.unwrap({:"$tiebeam_correlated", "order-7", :ship}, fn :ship ->
      ...>   Tiebeam.Correlation.id()
      ...> end)
      "order-7"
      iex> Tiebeam.Correlation.unwrap(:ship, fn :ship -> Tiebeam.Correlation.id() end)
      nil
  """
  @spec unwrap(t | term, (message :: term -> result)) :: result when result: term
  def unwrap(message, fun) when is_function(fun, 1) do
    previous = id()

    {id, message} =
      case message do
        {:"$tiebeam_correlated", id, message} -> {if(id?(id), do: id), message}
        message -> {nil, message}
      end

    begin(id)

    try do
      fun.(message)
    after
      Logger.metadata(correlation_id: previous)
    end
  end

  defp id?(id), do: is_binary(id) and byte_size(id) in 1..@max_bytes and String.valid?(id)

  defp new, do: Base.encode16(:crypto.strong_rand_bytes(8), case: :lower)
end
