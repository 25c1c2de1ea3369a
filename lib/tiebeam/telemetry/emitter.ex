defmodule Tiebeam.Telemetry.Emitter do
  @moduledoc false
  # The only caller of `:telemetry`, which is not a dependency. Events are emitted while it is
  # loaded and its application runs. Before that it has no handlers, and warns of each event.

  @compile {:no_warn_undefined, :telemetry}

  # The module and the process that hold the handlers. `:telemetry` has no function that says
  # whether it runs, and asking the application controller would cost each event a call.
  @handler_table :telemetry_handler_table

  @doc "Loads `:telemetry`, and returns whether it is installed."
  @spec load :: boolean
  def load, do: Code.ensure_loaded?(:telemetry)

  @doc "Like `:telemetry.execute/3`, for an event name without `:tiebeam`."
  @spec execute([atom], map, map) :: :ok
  def execute(name, measurements, metadata) do
    if running?(), do: :telemetry.execute([:tiebeam | name], measurements, metadata), else: :ok
  end

  @doc "Like `:telemetry.span/3`, for a prefix without `:tiebeam`."
  @spec span([atom], map, (-> {result, metadata :: map})) :: result when result: term
  def span(name, metadata, call), do: :telemetry.span([:tiebeam | name], metadata, call)

  @doc "Returns whether events are emitted. A version without the known table always gets them."
  @spec running? :: boolean
  def running? do
    function_exported?(:telemetry, :span, 3) and
      (Process.whereis(@handler_table) != nil or not Code.ensure_loaded?(@handler_table))
  end
end
