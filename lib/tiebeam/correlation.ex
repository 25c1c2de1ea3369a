defmodule Tiebeam.Correlation do
  @moduledoc """
  Marks messages with a correlation id, so that the logs of several nodes can be read together.

  The id is in the metadata of the `Logger`, as `:correlation_id`. A request gets an id where it enters the system, and the messages that
  result from it carry the id from node to node:

      Tiebeam.Correlation.begin()
      GenServer.call(orders, Tiebeam.Correlation.wrap({:place, order}))

  The receiver works under that id, and the messages that it sends on carry it too:

      def handle_call(message, _from, state) do
        Tiebeam.Correlation.unwrap(message, fn
          {:place, order} ->
            Logger.info("an order")
            GenServer.cast(state.stock, Tiebeam.Correlation.wrap({:reserve, order.item}))
            {:reply, :ok, state}
        end)
      end

  Messages are wrapped only where you call `wrap/1`, so receivers that do not use this module see plain messages. A wrapped message is
  `{:"$tiebeam_correlated", id, message}`. On a Rust node it is `Correlated`, which gives a span of `tracing`. The message may be a
  `Tiebeam.Message`. To see ids in the log, configure the console: `config :logger, :console, metadata: [:correlation_id]`.

  A new process, such as a `Task`, has its own metadata: hand it a wrapped message.
  """

  @typedoc "An id: a string of 1 to 64 bytes."
  @type id :: String.t()

  @typedoc "A message with an id."
  @type t :: {:"$tiebeam_correlated", id, message :: term}

  # The limit is there because the id is written into every line of the log.
  @max_bytes 64

  @doc """
  Sets the id of the calling process, by default a new one, and returns it. The next `begin/1` replaces it. `nil` removes it.

  The id of an HTTP request works as well: `Tiebeam.Correlation.begin(Logger.metadata()[:request_id])` after `Plug.RequestId`. Raises
  `ArgumentError` for an id that is empty or longer than 64 bytes.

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
        raise(ArgumentError, "an id is a string of 1 to #{@max_bytes} bytes, got: #{inspect(id)}")

    Logger.metadata(correlation_id: id)
    id
  end

  @doc "Returns the id of the calling process, or `nil`."
  @spec id() :: id | nil
  def id, do: Logger.metadata()[:correlation_id]

  @doc """
  Returns the message with the id of the calling process, or the message unchanged if the process has no id.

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
  Calls `fun` with the plain message, under the message's id, and returns its answer. Afterwards the calling process has its previous id
  again. A message without an id is handled without one.

      iex> Tiebeam.Correlation.unwrap({:"$tiebeam_correlated", "order-7", :ship}, fn :ship -> Tiebeam.Correlation.id() end)
      "order-7"
      iex> Tiebeam.Correlation.unwrap(:ship, fn :ship -> Tiebeam.Correlation.id() end)
      nil
  """
  @spec unwrap(t | term, (message :: term -> answer)) :: answer when answer: term
  def unwrap(message, fun) when is_function(fun, 1) do
    before = id()

    {id, message} =
      case message do
        {:"$tiebeam_correlated", id, message} -> {if(id?(id), do: id), message}
        message -> {nil, message}
      end

    begin(id)

    try do
      fun.(message)
    after
      Logger.metadata(correlation_id: before)
    end
  end

  defp id?(id), do: is_binary(id) and byte_size(id) in 1..@max_bytes and String.valid?(id)

  defp new, do: Base.encode16(:crypto.strong_rand_bytes(8), case: :lower)
end
