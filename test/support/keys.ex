defmodule Support.Keys do
  @moduledoc "Names of every kind, including pairs that ETS or a match pattern could confuse."

  @doc "Returns distinct names."
  def all do
    [1, {:a, 1}, "text", :atom, :_, :"$1", {:_, :"$1"}, {:"$tiebeam", :float, 1}, [1, 2]] ++
      [1.0, 0.0, {:a, 1.0}, <<255, 0, 254>>, <<5::3>>, [:a | :b], 2 ** 2040, &Enum.map/2] ++
      [%{}, %{a: 1}, %{a: 1.0}, %{a: 1, b: :_}, Map.new(1..40, &{&1, -&1}), ~D[2030-01-31]] ++
      [self(), make_ref(), hd(Port.list())]
  end
end
