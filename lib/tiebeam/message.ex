defmodule Tiebeam.Message do
  @moduledoc """
  Tagged, versioned messages, so that BEAM and Rust nodes on different releases can interoperate.

      defmodule Orders.Place do
        use Tiebeam.Message, tag: "orders.place", version: 2, from: 1

        # Version 1 was the item alone. Each clause migrates a payload by one version.
        @impl true
        def migrate(1, item), do: {:ok, %{item: item, count: 1}}
      end

      message = Orders.Place.wrap(%{item: "tea", count: 2})
      GenServer.call(server, message)

  Plain terms need no envelope: a Rust node reads and writes them with serde. The envelope is
  `{:"$tiebeam_message", tag, version, payload}`, or `Versioned` in Rust.

  `:from` is the oldest supported version, and defaults to the current one. `c:migrate/2` needs a
  clause for each version except the current one.

  The server opens the message. If the message is unsupported, it returns the error to the caller
  and continues:

      def handle_call(message, _from, state) do
        case Orders.Place.open(message) do
          {:ok, %{item: item, count: count}} -> {:reply, place(item, count), state}
          {:error, _} = refused -> {:reply, refused, state}
        end
      end

  The error is `{:error, {:"$tiebeam_version", {tag, version}, got}}`, with the tag and version
  that the server expects. `got` is the message's `{tag, version}`, or `nil` if it had no
  envelope. Calls to rings, pools, singletons, children and groups return it as their own error. A
  Rust caller receives it as `CallError::Version`.
  """

  @typedoc "A payload in its envelope."
  @type t :: {:"$tiebeam_message", tag :: String.t(), version :: non_neg_integer, payload :: term}

  @typedoc "Why a message was rejected. Errors from `c:migrate/2` are passed through."
  @type refused :: mismatch | term

  @typedoc "The server expects another tag or version."
  @type mismatch ::
          {:"$tiebeam_version", expected :: {String.t(), non_neg_integer},
           actual :: {String.t(), non_neg_integer} | nil}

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
              "the options :from and :version must be non-negative integers, with :from <= " <>
                ":version"

      @doc "Returns the payload in its envelope."
      @spec wrap(term) :: Tiebeam.Message.t()
      def wrap(payload), do: {:"$tiebeam_message", @tiebeam_tag, @tiebeam_version, payload}

      @doc "Returns the payload of a message, migrated to the current version."
      @spec open(term) :: {:ok, term} | {:error, Tiebeam.Message.refused()}
      def open(message),
        do: Tiebeam.Message.open(message, __MODULE__, @tiebeam_tag, @tiebeam_versions)
    end
  end

  @doc false
  def open({:"$tiebeam_message", tag, version, payload}, module, tag, versions)
      when is_integer(version) do
    if version in versions,
      do: migrate(payload, version, versions.last, module),
      else: version_error(tag, versions, {tag, version})
  end

  def open({:"$tiebeam_message", actual, version, _payload}, _module, tag, versions)
      when is_binary(actual) and is_integer(version),
      do: version_error(tag, versions, {actual, version})

  def open(_message, _module, tag, versions), do: version_error(tag, versions, nil)

  defp migrate(payload, last, last, _module), do: {:ok, payload}

  defp migrate(payload, version, last, module) do
    with {:ok, migrated} <- module.migrate(version, payload),
         do: migrate(migrated, version + 1, last, module)
  end

  defp version_error(tag, versions, actual),
    do: {:error, {:"$tiebeam_version", {tag, versions.last}, actual}}
end
