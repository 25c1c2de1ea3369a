# The comparison of the Elixir API with a release, which `bin/test lint` runs.
defmodule ApiTest do
  use ExUnit.Case

  alias Support.{Scratch, UserShell}

  @moduletag :full

  @check Path.expand("../../bin/test.d/api", __DIR__)

  @released """
  defmodule Gone, do: def(call, do: :ok)

  defmodule Private do
    @moduledoc false
  end

  defmodule Till do
    use GenServer
    defstruct [:cash]
    def init(_argument), do: {:ok, %Till{}}
  end

  defmodule Shop do
    defstruct [:name, :owner]
    @type id :: integer
    @callback open :: :ok
    @optional_callbacks open: 0
    def buy(item, count \\\\ 1), do: {item, count}
    def sell, do: :ok
    @doc false
    def internal, do: :ok
    @doc deprecated: "Use sell/0 instead"
    def vend, do: :ok
    defmacro sale, do: :ok
  end
  """

  test "every removal is reported, except that of a private or deprecated item" do
    current = """
    defmodule Till do
      use GenServer
      defstruct [:coins]
      def init(_argument), do: {:ok, %Till{}}
    end

    defmodule Shop do
      defstruct [:name, :address]
      @callback open :: :ok
      def buy(item, count), do: {item, count}
      @doc false
      def sell, do: :ok
      def rent, do: :ok
    end
    """

    released = compile(@released)
    assert System.cmd(@check, [released, released]) == {"", 0}
    assert {output, 1} = System.cmd(@check, [released, compile(current)], stderr_to_stdout: true)

    assert Enum.sort(String.split(output, "\n", trim: true)) == [
             "Gone: the module was removed",
             "Shop: callback open/0 has become required",
             "Shop: field :owner was removed",
             "Shop: function buy/1 was removed",
             "Shop: macro sale/0 was removed",
             "Shop: type id/0 was removed"
           ]
  end

  defp compile(source) do
    dir = Scratch.dir()
    File.write!(Path.join(dir, "source.ex"), source)
    UserShell.run!("elixirc source.ex", dir)
    dir
  end
end
