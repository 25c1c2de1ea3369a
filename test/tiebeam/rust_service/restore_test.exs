# The example of `Tiebeam.RustService.monitor/1`.
defmodule Tiebeam.RustService.RestoreTest do
  use Support.NodeCase, async: true

  alias __MODULE__.{Catalog, Crashes, Service}
  alias Tiebeam.RustService.Error

  Support.RustService.define(Service, timeout: 30_000)

  # The service crashes during every other load, beginning with the first.
  defmodule Shop do
    def open do
      if Agent.get_and_update(Crashes, &{&1, not &1}), do: Service.abort()
      Service.collected(7)
    end
  end

  Support.ServiceGuide.files()
  |> Map.fetch!("lib/my_app/catalog.ex")
  |> String.replace("MyApp", inspect(__MODULE__))
  |> Code.compile_string()

  @tag :full
  test "a crash during a load stops no child, at boot or later" do
    on_exit(fn -> :persistent_term.erase(Catalog) end)

    start_supervised!(%{
      id: Crashes,
      start: {Agent, :start_link, [fn -> true end, [name: Crashes]]}
    })

    start_supervised!(Service)
    catalog = start_supervised!(Catalog, restart: :temporary)

    first = eventually(fn -> :persistent_term.get(Catalog, nil) end)
    assert_raise Error, &Service.abort/0
    eventually(fn -> Catalog.get() != first end)

    assert Service.sum([Catalog.get()]) == 7
    assert Process.alive?(catalog)
  end
end
