defmodule Tiebeam.RustService.Client do
  @moduledoc false
  # Calls a method that has a single reply. Runs in the calling process.

  alias Tiebeam.RustService.{Call, Definition, Request, Router}
  alias Tiebeam.{Structs, Telemetry}

  @spec call(Definition.t(), atom, [term], keyword) :: term
  def call(definition, function, arguments, options) do
    request = Request.new!(definition, function, arguments, options)

    Telemetry.span([:rust_service, :call], Request.span_metadata(request), fn ->
      case Router.run(request, &check(Call.run(&1, request, &2))) do
        {_route, {:ok, value}} -> value
        {route, {:failed, reason}} -> raise Request.exception(request, route, reason)
      end
    end)
  end

  @doc "Turns a reply or an item that has an incomplete struct into a failure."
  @spec check(Router.result()) :: Router.result()
  def check({:failed, _reason} = failure), do: failure

  def check({_tag, value} = result) do
    case Structs.check(value) do
      :ok -> result
      {:error, message} -> {:failed, {:bad_reply, message}}
    end
  end
end
