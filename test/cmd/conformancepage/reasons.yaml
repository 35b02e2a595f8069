# Why some specs do not pass: a list of reasons, each with parts of the names of its specs, as in
#   - reason: It needs a GPU.
#     specs: ["[sig-node] GPU"]
# docs/reference/conformance.md lists them.
[]
