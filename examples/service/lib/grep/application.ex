defmodule Grep.Application do
  @moduledoc false

  use Application

  @impl true
  def start(_type, _args) do
    children = [{Grep.Engine, init_arg: [size_limit: 1_000_000]}]
    Supervisor.start_link(children, strategy: :one_for_one, name: Grep.Supervisor)
  end
end
