defmodule Support.ClusterLog do
  @moduledoc "Records a BEAM peer's log messages that have the metadata `:event`."

  alias Support.Beam

  @doc "Starts recording on a peer, instead of printing."
  def start(peer) do
    {:ok, _} = Beam.on(peer, Agent, :start, [List, :wrap, [nil], [name: __MODULE__]])
    :ok = Beam.on(peer, Logger, :configure, [[level: :info]])

    for id <- Beam.on(peer, :logger, :get_handler_ids, []),
        do: Beam.on(peer, :logger, :remove_handler, [id])

    :ok = Beam.on(peer, :logger, :add_handler, [__MODULE__, __MODULE__, %{}])
    peer
  end

  @doc "Returns the messages of one event, oldest first: the metadata, with `:level` and `:text`."
  def lines(peer, event) do
    lines = Beam.on(peer, Agent, :get, [__MODULE__, Enum, :reverse, []])
    Enum.filter(lines, &(&1.event == event))
  end

  @doc false
  def log(%{level: level, msg: {:string, text}, meta: %{event: _} = metadata}, _config) do
    line = Map.merge(metadata, %{level: level, text: IO.chardata_to_string(text)})
    Agent.cast(__MODULE__, &[line | &1])
  end

  def log(_event, _config), do: :ok
end
