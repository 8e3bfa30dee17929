;; A misbehaving guest for the replica's WIT world. Most exports fail, each in a different way.
;; Memory is zeroed from offset 1024, so a pointer to it decodes as an empty result of any call.
(module
  (import "wasi:random/random@0.2.0" "get-random-bytes" (func $random_bytes (param i64 i32)))
  (memory (export "memory") 1)

  ;; A bump allocator that grows the memory as needed, and traps if it cannot.
  (global $top (mut i32) (i32.const 2048))
  (func $realloc (export "cabi_realloc") (param i32 i32 i32 i32) (result i32)
    (local $place i32)
    (local.set $place (i32.and (i32.add (global.get $top) (i32.const 15)) (i32.const -16)))
    (global.set $top (i32.add (local.get $place) (local.get 3)))
    (loop $more
      (if (i32.gt_u (global.get $top) (i32.mul (memory.size) (i32.const 65536)))
        (then
          (if (i32.eq (memory.grow (i32.const 1)) (i32.const -1)) (then unreachable))
          (br $more))))
    (local.get $place))

  ;; Succeeds, so that tests can call the other exports.
  (func (export "dayfly:replica/lifecycle@0.1.0#start") (param i32) (result i32) (i32.const 1024))

  ;; Grows the memory until it reaches the limit, then traps.
  (func (export "dayfly:replica/lifecycle@0.1.0#wake") (param i64) (result i32)
    (loop $more
      (br_if $more (i32.ne (memory.grow (i32.const 16)) (i32.const -1))))
    unreachable)

  ;; Loops forever, to exceed the time limit of a call.
  (func (export "dayfly:replica/lifecycle@0.1.0#tick") (result i32)
    (loop $forever (br $forever))
    (i32.const 1024))

  ;; Traps immediately.
  (func (export "dayfly:replica/lifecycle@0.1.0#suspend") (result i32) unreachable)

  ;; Requests 2^63 - 1 random bytes from the host.
  (func (export "dayfly:replica/lifecycle@0.1.0#leave") (result i32)
    (call $random_bytes (i64.const 0x7fffffffffffffff) (i32.const 1024))
    (i32.const 1024))

  ;; Accepts frames and discards them.
  (func (export "dayfly:replica/inbox@0.1.0#receive") (param i32 i32) (result i32) (i32.const 1024))

  ;; Returns a pointer outside its memory.
  (func (export "dayfly:replica/outbox@0.1.0#settle") (param i32 i32) (result i32) (i32.const -8))

  ;; Recurses until the stack overflows.
  (func $deep (param i32) (result i32) (i32.add (call $deep (i32.add (local.get 0) (i32.const 1))) (i32.const 1)))
  (func (export "dayfly:replica/api@0.1.0#invoke")
    (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)
    (call $deep (i32.const 0)))

  ;; Returns a list of checkpoint parts with a length of 2^32 - 1.
  (func (export "dayfly:replica/checkpoint@0.1.0#save") (param i64) (result i32)
    (i32.store (i32.const 1536) (i32.const 0))
    (i32.store (i32.const 1544) (i32.const 1024))
    (i32.store (i32.const 1548) (i32.const -1))
    (i32.const 1536))

  ;; Returns an error whose message is not valid UTF-8.
  (func (export "dayfly:replica/checkpoint@0.1.0#load") (param i32 i32) (result i32)
    (i32.store (i32.const 1600) (i32.const 1))
    (i32.store (i32.const 1608) (i32.const 1700))
    (i32.store (i32.const 1612) (i32.const 2))
    (i32.store (i32.const 1700) (i32.const 0xffff))
    (i32.const 1600))

  ;; Accepts broker log messages and discards them.
  (func (export "dayfly:replica/checkpoint@0.1.0#replay") (param i32 i32 i32) (result i32) (i32.const 1024)))
