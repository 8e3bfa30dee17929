;; A guest for the replica's WIT world that counts replayed broker log messages. It requests a
;; replay until the host signals the end of the log.
;;
;; The status of each response is 200 plus the count, plus 2000 once the log has ended. A `replay`
;; call with no messages counts as one message, unless it signals the end.
;;
;; Memory starts zeroed, which decodes as an empty result of any call. The exports below store only
;; the fields that differ.
(module
  (memory (export "memory") 64)
  (global $bodies (mut i32) (i32.const 0))
  (global $ended (mut i32) (i32.const 0))

  ;; A bump allocator, which the exports reset after use.
  (global $top (mut i32) (i32.const 4096))
  (func $realloc (export "cabi_realloc") (param i32 i32 i32 i32) (result i32)
    (local $place i32)
    (local.set $place (i32.and (i32.add (global.get $top) (i32.const 15)) (i32.const -16)))
    (global.set $top (i32.add (local.get $place) (local.get 3)))
    (local.get $place))

  ;; Returns the effects record at offset 1024. Its `replay` flag is byte 27.
  (func $effects (result i32)
    (global.set $top (i32.const 4096))
    (i32.store8 (i32.const 1051) (i32.eqz (global.get $ended)))
    (i32.const 1024))

  (func (export "dayfly:replica/lifecycle@0.1.0#start") (param i32) (result i32)
    (global.set $top (i32.const 4096))
    (i32.const 1104))
  (func (export "dayfly:replica/lifecycle@0.1.0#wake") (param i64) (result i32) (call $effects))
  (func (export "dayfly:replica/lifecycle@0.1.0#tick") (result i32) (call $effects))
  (func (export "dayfly:replica/lifecycle@0.1.0#suspend") (result i32) (call $effects))
  (func (export "dayfly:replica/lifecycle@0.1.0#leave") (result i32) (call $effects))
  (func (export "dayfly:replica/inbox@0.1.0#receive") (param i32 i32) (result i32) (call $effects))
  (func (export "dayfly:replica/outbox@0.1.0#settle") (param i32 i32) (result i32) (call $effects))
  (func (export "dayfly:replica/bursts@0.1.0#send") (result i32) (call $effects))
  (func (export "dayfly:replica/log-check@0.1.0#doubt") (result i32) (call $effects))

  ;; Returns the response record at offset 1200. Its effects start at byte 40.
  (func (export "dayfly:replica/api@0.1.0#invoke")
    (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)
    (global.set $top (i32.const 4096))
    (i32.store8 (i32.const 1267) (i32.eqz (global.get $ended)))
    (i32.store16 (i32.const 1200)
      (i32.add (i32.add (i32.const 200) (global.get $bodies)) (i32.mul (global.get $ended) (i32.const 2000))))
    (i32.const 1200))

  (func (export "dayfly:replica/checkpoint@0.1.0#save") (param i64) (result i32) (i32.const 1400))
  (func (export "dayfly:replica/checkpoint@0.1.0#load") (param i32 i32) (result i32) (i32.const 1504))

  (func (export "dayfly:replica/checkpoint@0.1.0#replay") (param i32 i32 i32) (result i32)
    (global.set $bodies (i32.add (global.get $bodies)
      (select (local.get 1) (i32.eqz (local.get 2)) (local.get 1))))
    (global.set $ended (i32.or (global.get $ended) (local.get 2)))
    (call $effects)))
