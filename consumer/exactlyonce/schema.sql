-- The record of package exactlyonce: which events of a stream, and which parts of a job, this database has
-- applied. This is a single idempotent statement. It creates the tables in the first schema of the
-- search_path. The service needs USAGE on that schema, and SELECT, INSERT, UPDATE and DELETE on the tables.
do $tenure$ declare found_version int; begin
	-- Leave the tables of another version as they are.
	if to_regclass('tenure_identity') is not null then
		if not exists (select from tenure_identity) then
			insert into tenure_identity default values on conflict do nothing;
		end if;
		select version into found_version from tenure_identity;
		if found_version <> 1 then
			raise 'the tenure_ tables have version %, but this release of Tenure needs version 1', found_version
				using errcode = 'TN001';
		end if;
	end if;

	if to_regclass('tenure_stream') is not null and to_regclass('tenure_events') is not null
			and to_regclass('tenure_part') is not null and to_regclass('tenure_identity') is not null
			and to_regclass('tenure_forget') is not null then
		return; -- "create table if not exists" needs the right to create tables even if they exist.
	end if;
	perform pg_advisory_xact_lock(7305804402566229605); -- Two services may start at the same time.

	-- One row, which distinguishes a restored record from a recreated one.
	create table if not exists tenure_identity (
		single boolean primary key default true check (single),
		id uuid not null default gen_random_uuid(),
		version int not null default 1); -- of all five tables
	insert into tenure_identity default values on conflict do nothing;

	-- A partition of a stream, for one group. Deleting its row deletes its events from the record, so
	-- they are applied again.
	create table if not exists tenure_stream (
		id bigint generated always as identity primary key,
		consumer_group text not null, -- such as ns.servicebus.windows.net/orders/billing
		partition text not null,
		generation text not null,     -- distinguishes a recreated stream from an earlier one of the same name
		epoch bigint not null,        -- the epoch that may record events: a random number, replaced by each new owner
		unique (consumer_group, partition, generation));
	create index if not exists tenure_stream_partition on tenure_stream (partition, generation);

	-- The sequence numbers of a stream's applied events are the union of all its rows. Concurrent calls
	-- write different rows.
	--
	-- While any transaction holds an old snapshot, as pg_dump does, Postgres keeps all versions of a row, and a
	-- lookup by the primary key visits each of them. The index with the bucket leads to the last 256 at most.
	create table if not exists tenure_events (
		id bigint generated always as identity primary key,
		stream_id bigint not null references tenure_stream on delete cascade,
		epoch bigint not null,        -- the epoch that may write this row
		version bigint not null default 0, -- how often the epoch has written it
		bucket bigint not null default 0,  -- version / 256
		events int8multirange not null) with (fillfactor = 10);
	create index if not exists tenure_events_stream on tenure_events (stream_id);
	create index if not exists tenure_events_bucket on tenure_events ((id + 0), bucket);

	-- The requests to forget events that were carried out. Operators make them with "tenure checkpoint truncate"
	-- and "tenure checkpoint reset --reapply".
	create table if not exists tenure_forget (request text primary key);

	-- A part of a job, for one handler.
	create table if not exists tenure_part (
		id bigint generated always as identity primary key,
		handler text not null,
		consumer_group text not null, -- the job's group
		part text not null,
		epoch bigint not null,
		steps bigint not null default 0, -- number of committed steps
		bucket bigint not null default 0, -- steps / 256, as in tenure_events
		position json,                -- the cursor, null before the first step
		done boolean not null default false,
		unique (handler, consumer_group, part));
	create index if not exists tenure_part_bucket on tenure_part ((id + 0), bucket);
end $tenure$
