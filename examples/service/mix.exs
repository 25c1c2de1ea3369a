defmodule Grep.MixProject do
  use Mix.Project

  def project do
    [
      app: :grep,
      version: "0.1.0",
      elixir: "~> 1.14",
      compilers: [:tiebeam] ++ Mix.compilers(),
      tiebeam_services: [:engine],
      deps: [{:tiebeam, path: "../.."}]
    ]
  end

  def application do
    [extra_applications: [:logger], mod: {Grep.Application, []}]
  end
end
