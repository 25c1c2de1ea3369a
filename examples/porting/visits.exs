# The Elixir ring, which main.rs replaces.

defmodule MyApp.Page do
  defstruct views: 0, users: MapSet.new()
end

defmodule MyApp.Visits do
  use Tiebeam.Ring

  @ring {MyApp.Cluster, "visits"}
  @options [cluster: MyApp.Cluster, name: "visits", partitions: 64, handler: {__MODULE__, %{}}]

  def child_spec(_argument), do: Tiebeam.Ring.child_spec(@options)

  def visit(path, user), do: Tiebeam.Ring.call(@ring, path, {:visit, user}, 30_000)
  def pages, do: Tiebeam.Ring.call_all(@ring, :pages, 30_000)

  @impl true
  def handoff(pages), do: [pages]

  @impl true
  def handle_call(_partition, _key, :pages, pages), do: {:reply, pages, pages}

  def handle_call(_partition, path, {:visit, user}, pages) do
    page = Map.get(pages, path, %MyApp.Page{})
    page = %{page | views: page.views + 1, users: MapSet.put(page.users, user)}
    {:reply, page.views, Map.put(pages, path, page)}
  end
end
