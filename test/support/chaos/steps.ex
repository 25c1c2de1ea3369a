defmodule Support.Chaos.Steps do
  @moduledoc """
  Deployments and faults for `Support.Chaos`. The sleeps are fault durations, and random choices
  come from `:rand`.
  """

  import Tiebeam.Test

  alias Support.Chaos

  @doc "Returns the steps that must lose no state and fail no call."
  def graceful, do: [:deploy, :blue_green, :scale_down, :sick_node, :slow_starts]

  @doc "Returns the steps that need a quorum without one server."
  def faults, do: [:kill, :freeze, :split]

  @doc "Replaces the oldest server, starting the new one first."
  def deploy(chaos), do: {:graceful, chaos |> add(:healthy) |> remove(hd(chaos.servers))}

  @doc "Replaces all servers. At first the new ones can reach only each other."
  def blue_green(%{servers: blue} = chaos) do
    green = for _ <- blue, do: Chaos.boot(chaos, :healthy)
    partition(green, [chaos.client | blue])
    for server <- green, do: Chaos.join(chaos, server, blue ++ green)
    jitter(500..1_500)
    heal([chaos.client | blue ++ green])
    for server <- green, do: Chaos.await_ready(server)
    {:graceful, Enum.reduce(blue, %{chaos | servers: blue ++ green}, &remove(&2, &1))}
  end

  @doc "Replaces a server, stopping the old one first."
  def scale_down(chaos) do
    chaos = remove(chaos, Enum.random(chaos.servers))
    jitter(0..1_000)
    {:graceful, add(chaos, :healthy)}
  end

  @doc "Adds a server that cannot start children, then removes it."
  def sick_node(chaos) do
    chaos = add(chaos, :failing)
    jitter(1_000..4_000)
    {:graceful, remove(chaos, List.last(chaos.servers))}
  end

  @doc "Adds a server whose children start slowly, and removes it while they may be starting."
  def slow_starts(chaos) do
    chaos = add(chaos, :slow)
    jitter(200..2_000)
    {:graceful, remove(chaos, List.last(chaos.servers))}
  end

  def kill(chaos) do
    server = Enum.random(chaos.servers)
    kill_node(server)
    {:crash, add(%{chaos | servers: chaos.servers -- [server]}, :healthy)}
  end

  def freeze(chaos) do
    server = Enum.random(chaos.servers)
    pause_node(server)
    Chaos.await_moved_from(chaos, server)
    resume_node(server)
    {:freeze, chaos}
  end

  def split(chaos) do
    server = Enum.random(chaos.servers)
    partition(server, [chaos.client | chaos.servers -- [server]])
    jitter(100..4_000)
    heal([chaos.client | chaos.servers])
    {:crash, chaos}
  end

  defp add(chaos, mode) do
    server = Chaos.boot(chaos, mode)
    Chaos.join(chaos, server, chaos.servers)
    %{chaos | servers: chaos.servers ++ [Chaos.await_ready(server)]}
  end

  defp remove(chaos, server) do
    stop_node(server)
    %{chaos | servers: chaos.servers -- [server]}
  end

  defp jitter(milliseconds), do: Process.sleep(Enum.random(milliseconds))
end
