/* The shim's place in every guest process; see dunix-guest-abi, module layout. */
ENTRY(_start)
PHDRS
{
  text PT_LOAD FLAGS(5);
  data PT_LOAD FLAGS(6);
  stack PT_GNU_STACK FLAGS(6);
}
/* core's own objects name it in their unwinding tables, which are discarded: the shim aborts. */
PROVIDE(rust_eh_personality = 0);
SECTIONS
{
  . = 0x567f00000000;
  .vdso : { KEEP(*(.vdso)) KEEP(*(.clocks)) *(.cpuid) . = ALIGN(4096); } :text
  ASSERT(. == 0x567f00001000, "the vDSO is one page")
  ASSERT(dunix_vdso_way == 0x567f00000800, "the vDSO's stubs lead to the end of its image")
  .points : { KEEP(*(.points)) } :text
  /* The kernel maps 64 KiB for a fault, after every exec and in every child: so what every process runs lies together. */
  .rodata : { *(.rodata .rodata.*) *(.got .got.*) *(.data.rel.ro .data.rel.ro.*) } :text
  .text : {
    /* From a fork to the child's end: within the first 64 KiB. */
    *(.text.start .text.gadget .text.fast .text.switch .text.mem .text.copy .text.*6signal5entry* .text.*4veil3set* .text.*5calls8dispatch* .text.*5calls6handle*)
    *(.text.*5calls11handle_with* .text.*5calls13dispatch_* .text.*5calls8conclude* .text.*11may_concern* .text.*6use_of* .text.*core5paths2of* .text.*15leave_if_remote* .text.*dunix_shim6filter8may_trap*)
    *(.text.*4fork5clone* .text.*4fork8dispatch* .text.*4fork11start_child* .text.*4exit10exit_group* .text.*6robust7release* .text.*4park8if_asked* .text.*13park_if_asked*)
    *(.text.*5guest11write_bytes* .text.*5guest5fetch* .text.*4fast6is_hot* .text.*5quick4rule* .text.*5arena7slot_of* .text.*12tail_of_trap*)
    /* From there to an exec: within the second. */
    *(.text.*dunix_shim5guest* .text.*dunix_shim7process* .text.*dunix_shim8children* .text.*dunix_shim8siblings* .text.*dunix_shim4fast* .text.*dunix_shim4host*)
    *(.text.*6signal6action* .text.*8doorbell15ring_until_done* .text.*8doorbell10wait_event* .text.*9call_once* .text.*5calls4task4exec* .text.*5calls2fs4path8for_exec* .text.*17forbids_executing* .text.*13may_be_marked* .text.*17has_guests_filter*)
    *(.text.*9proc_path14own_descriptor* .text.*9proc_path5parse* .text.*4load7Headers* .text.*core3elf* .text.*dunix_shim7restart*)
    *(.text.*9RemoteFds8may_have* .text.*6Grants10forget_all* .text.*10descriptor11note_closed* .text.*4fork5start* .text.*12try_give_way* .text.*13finish_parent*)
    *(.text.*4copy7between* .text.*6remote5takes* .text.*11has_settled* .text.*6socket11is_question* .text.*6socket14ask_connection*)
    /* From an exec to the program's own code. */
    *(.text.*dunix_shim4boot* .text.*dunix_shim4vdso4l* .text.*dunix_shim6thread* .text.*dunix_shim6signal* .text.*dunix_shim5stack* .text.*dunix_shim7rewrite* .text.*core4vdso* .text.*core7rewrite*)
    *(.text.*dunix_shim4load* .text.*5calls5quick* .text.*dunix_shim6filter* .text.*10remote_fds* .text.*14note_directory* .text.*5calls2mm6spread* .text.*8Iterator4find*)
    *(.text.*10descriptor11note_opened* .text.*7rewound5Texts* .text.*5calls2fs6status* .text.*5calls4task3ids* .text.*5calls2fs10renumbered* .text.*10is_at_home* .text.*9add_usage* .text.*9may_be_it* .text.*12may_be_owner*)
    *(.text.*5calls2fs4path10try_handle* .text.*5calls2fs4path8is_plain* .text.*5calls2fs4path13path_argument* .text.*14special_folder* .text.*17may_begin_process*)
    /* What most programs come to. */
    *(.text.*5calls2io10descriptor* .text.*core5paths* .text.*5calls4time6passed* .text.*5calls4task4fork* .text.*5calls4task4exit* .text.*5calls2mm6robust*)
    *(.text.*5calls4task4wait* .text.*or_else* .text.*5calls4task6clone3*)
    *(.text.*5calls5locks5lease* .text.*5calls2fs7entries* .text.*5calls2io8terminal* .text.*5calls2fs7tmpfile*)
    *(.text .text.*)
  } :text
  ASSERT(. < 0x567f00078000, "the shim's text exceeds its range")
  . = 0x567f00078000;
  /* Each page that is written costs every exec and every fork. First what a fork writes, then what only a start does, and what is long. */
  .bss : { KEEP(*(.bss.vdso)) *(.bss.*7rewrite* .bss.*7PROCESS*) *(.bss .bss._*) *(COMMON) *(.bss.steady .bss.dunix_fast_classes) *(SORT(.bss.long.*)) *(.bss.*) } :data
  .data : { *(.data .data.*) } :data
  ASSERT(SIZEOF(.data) == 0, "data that is not zero would be a mapping more")
  ASSERT(. < 0x567f000a0000, "the shim's data exceeds its range")
  /DISCARD/ : { *(.eh_frame .eh_frame.* .eh_frame_hdr .gcc_except_table .gcc_except_table.* .note .note.* .comment .interp) }
}
