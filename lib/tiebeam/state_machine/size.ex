defmodule Tiebeam.StateMachine.Size do
  @moduledoc false
  # Measures a state, for a machine that has outgrown its snapshots.

  alias Tiebeam.StateMachine.Encoding

  @doc "Returns the size of a state's snapshot, in bytes."
  @spec of(module, state :: term) :: pos_integer
  def of(module, state), do: state |> module.snapshot() |> Encoding.encode() |> byte_size()

  @doc "Returns the size after an encoded command, or `nil` if the command fails."
  @spec after_command(module, state :: term, binary) :: pos_integer | nil
  def after_command(module, state, command) do
    {:reply, _reply, state} = module.handle_command(Tiebeam.Leadership.decode!(command), state)
    of(module, state)
  catch
    _kind, _reason -> nil
  end
end
