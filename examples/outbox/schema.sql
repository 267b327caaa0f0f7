-- This would usually be a migration. The lock serializes processes that start at the same time.
select pg_advisory_xact_lock(1);

create table if not exists outbox (
	partition text,
	number bigint,
	customer bigint not null,
	body text not null,
	created_at timestamptz not null default now(),
	primary key (partition, number)
);

-- Each partition has a counter. Its generation is new if the tables are dropped and created again.
create table if not exists outbox_counters (
	partition text primary key,
	last bigint not null default -1,
	generation text not null default gen_random_uuid()
);
insert into outbox_counters select generate_series(0, 3) where not exists (select from outbox_counters);

-- The update locks the counter until the caller's transaction ends. So the next number is taken only after this one is
-- visible, and a rollback leaves no gap.
create or replace function publish(customer bigint, body text) returns void language sql as $$
	with counter as (
		update outbox_counters set last = last + 1 where partition = (customer % 4)::text returning partition, last
	)
	insert into outbox values ((select partition from counter), (select last from counter), customer, body)
$$;

-- The consumer's own table. It could be in another database.
create table if not exists deliveries (id bigserial, body text);
