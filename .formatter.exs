[
  inputs: [
    "{mix,.formatter}.exs",
    "{lib,test,bin,bench}/**/*.{ex,exs}",
    "native/mix/**/*.{ex,exs}",
    "examples/*/*.exs",
    "examples/service/{lib,test}/**/*.{ex,exs}"
  ],
  # Phoenix's, in examples/prices.
  locals_without_parens: [live: 2, pipe_through: 1, plug: 1, plug: 2, socket: 3]
]
