# The jobs page must show the same module that its example runs.
defmodule Tiebeam.JobsPageTest do
  use ExUnit.Case, async: true

  test "docs/jobs.md has the module of examples/jobs" do
    assert File.read!("docs/jobs.md") =~
             "```elixir\n" <> File.read!("examples/jobs/job.exs") <> "```\n"
  end
end
