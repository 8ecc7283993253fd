# Values that YAML parsers disagree on. manifests.rs appends them to a patched and to an unpatched object.
values:
  integers: [0440, 0o17, 08, 0x1F, -0x1f, 0b11, 1_000, +1, -0, 9007199254740993, 18446744073709551615, 99999999999999999999]
  floats: [1e3, 1.10, 1., .5, .5_0, 6.02E+23, 0.30000000000000004]
  booleans: [y, N, yes, No, on, OFF, True]
  nulls: [~, null, NULL, {empty: }]
  strings: [yEs, 1e999, ._5, 0x, 1.2.3, 100m, 1:30, 2001-01-01, 2001-12-14T21:59:43.10-05:00, =, <<, -inf, a#b]
  quoted: ["0440", 'no', "y", "1e3", "~", "", " a ", 'it''s', "a: b", "a:", "*a", "---", "\e\0\N\L\u200b\U0001F600"]
  tags: [!!str 1, !!int "0x10", !!float 1, !!bool "on", !!null "", !!binary aGk=, !!binary /w==, !!set {a}, !own 1, ! 1]
  keys: {1: a, 0x10: b, on: c, "on": d, 1.50: e, 1e10: f, 2001-01-01: g, "<<": h, "": i}
  duplicates: {a: {first: 1}, a: {second: 2}, yes: 1, true: 2}
  base: &base {a: 1, b: 1}
  merges:
    - {a: 2, <<: *base, b: 2}
    - <<: [{a: 3}, *base]
    - !!merge <<: *base
  nonstandard: [é, -O, -, it's:, {a: b:}, ?a]#comment
  unindented: [
  [], {}, [[1, 2], [3]]
  ]
  continued: one
    two

    three
  blocks:
    - |
      # not a comment
      ---

        indented é
    - |-
      0440
    - |+
      kept

    - |2
        leading spaces
      second
    - >
      folded
      line

        more
    - |
    - |
      last
      line
