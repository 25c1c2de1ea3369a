defmodule Tiebeam.Message do
  @moduledoc """
  Tags messages with a kind and a version, so that nodes of different releases can talk, BEAM and Rust alike.

      defmodule Orders.Place do
        use Tiebeam.Message, tag: "orders.place", version: 2, from: 1

        # Version 1 was the item alone. Each clause lifts a payload by one version.
        @impl true
        def migrate(1, item), do: {:ok, %{item: item, count: 1}}
      end

      message = Orders.Place.wrap(%{item: "tea", count: 2})
      GenServer.call(server, message)

  Plain terms need no envelope: a Rust node reads and writes them with serde. A message in an envelope is
  `{:"$tiebeam_message", tag, version, payload}`, which a Rust node knows as `Versioned`.

  `:from` is the oldest version that is understood, by default the present one. `c:migrate/2` has a clause for each version but the last.

  The server opens the message. If it does not understand the message, it returns the refusal to the caller and continues:

      def handle_call(message, _from, state) do
        case Orders.Place.open(message) do
          {:ok, %{item: item, count: count}} -> {:reply, place(item, count), state}
          {:error, _} = refused -> {:reply, refused, state}
        end
      end

  The refusal is `{:error, {:"$tiebeam_version", {tag, version}, got}}`: the tag and version that the server expects, and `{tag, version}`
  of the message, or `nil` if it had no envelope. A Rust caller gets it as `CallError::Version`.
  """

  @typedoc "A payload in its envelope."
  @type t :: {:"$tiebeam_message", tag :: String.t(), version :: non_neg_integer, payload :: term}

  @typedoc "The reason why a message was not understood; an error of `c:migrate/2` is passed on."
  @type refused ::
          {:"$tiebeam_version", expected :: {String.t(), non_neg_integer},
           got :: {String.t(), non_neg_integer} | nil}
          | term

  @doc "Converts a payload of this version to the next version."
  @callback migrate(version :: non_neg_integer, payload :: term) :: {:ok, term} | {:error, term}

  @optional_callbacks migrate: 2

  defmacro __using__(options) do
    quote bind_quoted: [options: options] do
      @behaviour Tiebeam.Message
      @tiebeam_tag Keyword.fetch!(options, :tag)
      @tiebeam_version Keyword.fetch!(options, :version)
      @tiebeam_versions Keyword.get(options, :from, @tiebeam_version)..@tiebeam_version//1

      is_binary(@tiebeam_tag) || raise ArgumentError, "the option :tag must be a string"

      Enum.min(@tiebeam_versions, fn -> -1 end) >= 0 ||
        raise ArgumentError,
              "the options :from and :version must be integers from 0 on, the first not above the second"

      @doc "Returns the payload in its envelope."
      @spec wrap(term) :: Tiebeam.Message.t()
      def wrap(payload), do: {:"$tiebeam_message", @tiebeam_tag, @tiebeam_version, payload}

      @doc "Returns the payload of a message, converted to the present version."
      @spec open(term) :: {:ok, term} | {:error, Tiebeam.Message.refused()}
      def open(message),
        do: Tiebeam.Message.open(message, __MODULE__, @tiebeam_tag, @tiebeam_versions)
    end
  end

  @doc false
  def open({:"$tiebeam_message", tag, version, payload}, module, tag, versions)
      when is_integer(version) do
    if version in versions,
      do: lift(payload, version, versions.last, module),
      else: refused(tag, versions, {tag, version})
  end

  def open({:"$tiebeam_message", got, version, _payload}, _module, tag, versions)
      when is_binary(got) and is_integer(version),
      do: refused(tag, versions, {got, version})

  def open(_message, _module, tag, versions), do: refused(tag, versions, nil)

  defp lift(payload, last, last, _module), do: {:ok, payload}

  defp lift(payload, version, last, module) do
    with {:ok, lifted} <- module.migrate(version, payload),
         do: lift(lifted, version + 1, last, module)
  end

  defp refused(tag, versions, got), do: {:error, {:"$tiebeam_version", {tag, versions.last}, got}}
end
